"""The agent's use of gossip: the LAN pool, WAN federation and commands for other nodes."""
