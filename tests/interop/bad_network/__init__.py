"""The parts of `test_bad_network.py`, which runs real agents through network and server faults.

| Module | Job |
| --- | --- |
| `network` | Hosts in network namespaces, a router between them, and its faults |
| `probes` | Measurements that show whether a network fault is in effect |
| `cluster` | The agents of two datacenters, with ACLs, TLS and gossip encryption |
| `workload` | KV clients that record their operations |
| `history` | The checker for those operations |
| `catalog` | Service registrations, and the check that they converge |
| `scenario` | The faults, and the liveness checks during each |
"""
