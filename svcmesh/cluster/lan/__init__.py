"""The LAN gossip pool as the agent uses it: who is in it, joining, keys, user events."""
