"""Routing policies, which decide which instances a service name returns.

`evaluation.py` makes that decision for every caller. DNS gives it pools that track the catalog
(`svcmesh/dns/routing.py`). xDS, the HTTP API and the diagnostics go through `router.py`. Both call
it through `reach.py`, which revises the decision on a client agent that is cut off.
"""
