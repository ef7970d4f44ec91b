"""The membership of the cluster: founding, joining, replacing, voters and roles, without any I/O.

`steps` lists what a node does at each event, and `lifecycle` changes what it is to its cluster.
"""
