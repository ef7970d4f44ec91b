"""The containers that all members share: dict, set, counter, lock and queue.

Calls without `await` read this member's copy, which may lag slightly behind. Awaited calls are linearizable. `texts`
writes the values as text, and `tables` replicates the texts.
"""
