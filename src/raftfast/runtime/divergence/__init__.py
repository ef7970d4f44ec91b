"""Keeps the states of members and clients equal (PROTOCOL 14).

`changed_code` keeps changed commands from replaying answered calls. `comparison` finds the states that differ, with
`digests`, and `repair` has them replaced. Like the driver, these files do no I/O themselves.
"""
