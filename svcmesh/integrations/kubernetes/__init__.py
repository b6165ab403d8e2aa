"""Publishes the Services of a Kubernetes cluster as instances on this agent's node.

Loaded only when `kubernetes.cluster` is set. Data flows through the modules in this order:

| module | job |
| --- | --- |
| `api.py` | sends list and watch requests to the API server |
| `watcher.py` | repeats them for one resource, and tracks outages |
| `objects.py`, `cluster.py` | decode the objects, and hold the current ones |
| `annotations.py`, `instances.py` | compute a Service's catalog records |
| `publisher.py` | checks ACLs and limits, and writes the differences to the catalog |

`election.py` decides which of a cluster's agents publishes, and `sync.py` runs all of these.
"""
