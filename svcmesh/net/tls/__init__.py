"""Certificate generation and the agent's TLS contexts."""
