"""The side of queues that a process has for itself: its calls, and its tasks that wait for jobs."""
