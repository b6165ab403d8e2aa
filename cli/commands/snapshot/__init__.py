"""`svcmesh snapshot` and the snapshot agent."""
