"""A general-purpose HTTP server: connections, routing, request bodies and blocking queries."""
