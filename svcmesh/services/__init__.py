"""The agent's local services and health checks, and the registration of external nodes."""
