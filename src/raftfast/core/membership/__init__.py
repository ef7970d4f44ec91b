"""The membership of the cluster: founding, joining, replacing, voters and roles, without any I/O."""
