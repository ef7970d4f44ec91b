"""The cluster's metadata: the entries that change it, the table of sessions, and their snapshots.

Imports floors 0 and 1 only, never `consensus`, and nothing that reads a clock, files, sockets or randomness.
"""
