"""The agent's LAN gossip pool: membership, joining, encryption keys and user events."""
