"""The simulated world: time, links, disks and processes."""
