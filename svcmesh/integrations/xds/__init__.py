"""The xDS server, which pushes configuration changes to clients over gRPC streams.

gRPC clients (`xds:///web`) and Envoy receive service endpoints (`endpoints.py`, `instances.py`).
Mesh sidecars receive their full configuration (`proxies.py`). The protocol variants are in
`stream.py`, `delta.py` and, for Envoys that Consul 1.8 configured, `v2.py`. Loaded only when
`ports.grpc` is set.
"""
