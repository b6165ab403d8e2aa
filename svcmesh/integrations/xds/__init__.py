"""xDS: clients keep a stream open, and are told of every change without asking.

gRPC clients (`xds:///web`) and Envoy get the instances of services (`endpoints.py`), which
`instances.py` finds, and sidecars of the service mesh all that they do (`proxies.py`). The variants
of the protocol are `stream.py`, `delta.py`, and `v2.py` for Envoys that Consul 1.8 has
configured. Loaded only when `ports.grpc` is set.
"""
