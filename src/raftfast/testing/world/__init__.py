"""The simulated world: time, links, disks and processes. It knows no check, and reports to an `Observer`."""
