"""The commands that this process proposes: their calls, their pace and their sessions, without any I/O.

Commands come in and leave through `Proposals`. Time and the state of the cluster come in through `FlowControl`.
Only the times of applied commands go straight to `Pace`, because they come with each entry.

A *patient* call waits for as long as the cluster answers this process. Any other call ends within 3 T.
"""
