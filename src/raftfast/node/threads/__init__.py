"""The thread of a blocking node, the calls that other threads pass to it, and its rules for the exit and gunicorn."""
