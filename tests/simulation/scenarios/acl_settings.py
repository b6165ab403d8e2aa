"""The `acl` block of agents that were not set up by `svcmesh init`."""

from uuid import uuid4

ROOT = str(uuid4())


def acl(**settings):
    tokens = {"master": ROOT, "agent": ROOT}
    return {"enabled": True, "default_policy": "deny", "tokens": tokens} | settings


def enforce(cluster, *servers, is_enforced=True):
    for server in servers:
        server.settings["acl"]["enforce"] = is_enforced
        server.reload()
    cluster.advance(2)
