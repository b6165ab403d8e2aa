"""Code shared by the HTTP API's endpoint modules."""
