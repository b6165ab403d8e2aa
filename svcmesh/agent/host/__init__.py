"""What the agent's process tells its host, and what it watches there."""
