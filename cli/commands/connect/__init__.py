"""`svcmesh connect`, with the helpers for Envoy and for leaf certificates."""
