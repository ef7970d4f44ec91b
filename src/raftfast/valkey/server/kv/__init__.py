"""The client port's parts for the built-in store: its commands, waiting clients, scripts, and its one shard."""
