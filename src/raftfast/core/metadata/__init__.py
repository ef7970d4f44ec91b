"""The cluster's metadata: the entries that change it, the table of sessions, and their snapshots."""
