"""Server side of the state store: the Raft driver, cluster membership and leader tasks."""
