"""Store reads and writes on any agent, forwarded to the leader when necessary."""
