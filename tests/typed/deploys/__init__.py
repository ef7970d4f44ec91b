"""Takes a service through drawn histories of deploys, and compares each node with a model.

- `schema` describes a release and its values, and `changes` draws the next release.
- `model` says what docs/updating.md promises. These three files import nothing from raftfast.
- `source` turns a release into the module that a user would write.
- `history` draws and checks the steps. It runs on the nodes of `socketless` or of `loopback`.
"""
