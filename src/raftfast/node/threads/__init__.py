"""Runs a blocking node: its thread, the calls from other threads, the exit, and the forks of gunicorn."""
