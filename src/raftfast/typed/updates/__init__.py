"""Rolling updates of a program: which schema each process runs, and the agreement on a new one."""
