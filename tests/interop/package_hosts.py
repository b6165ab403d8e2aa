"""The addresses and the token of hosts that `svcmesh init` has set up."""

ADDRESSES = {"s1": "10.52.0.1", "s2": "10.52.0.2", "s3": "10.52.0.3", "c1": "10.52.0.4"}
AS_ADMIN = "CONSUL_HTTP_TOKEN_FILE=/etc/svcmesh.d/private/management.token"
