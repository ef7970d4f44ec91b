"""The functions of the user that a node runs by itself: periodic tasks and workers."""
