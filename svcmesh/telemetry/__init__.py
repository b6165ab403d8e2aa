"""The agent's metrics and logging."""
