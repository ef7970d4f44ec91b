"""Changed code: what each command does in this release, and which source is in force in the cluster."""
