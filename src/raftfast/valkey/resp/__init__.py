"""Command tables, replies and number formats, shared by the client port and the store."""
