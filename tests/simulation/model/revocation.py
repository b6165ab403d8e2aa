"""The invariant that a revoked token reads nothing that was written after its revocation.

An agent that has missed the revocation may still accept the token for older data:
acl.md#acls-during-a-server-outage
"""

from tests.simulation.kernel.scheduler import scheduler


def issue(state):
    """Create a management token in dc1, if it has ACLs and a quorum."""
    if server := _healthy_server(state):
        body = {"Policies": [{"Name": "global-management"}], "Local": True}
        state.issued_token = server.http("PUT", "acl/token", body).json


def revoke(state):
    """Delete the token from `issue`, and then write the key that it must never read."""
    token, server = state.issued_token, _healthy_server(state)
    if token and server and server.http("DELETE", f"acl/token/{token['AccessorID']}").status == 200:
        state.issued_token, state.revoked_token = None, token
        server.http("PUT", f"kv/{_key_after(token)}", 1)


def begin_reads(state, node):
    """Return requests for that key with the revoked token, if there is one."""
    if not (token := state.revoked_token) or node.datacenter != "dc1" or _is_dry_run(state):
        return []
    key, secret = _key_after(token), token["SecretID"]
    mode = scheduler.rng.choice(("", "stale", "consistent"))
    return [
        node.begin("GET", f"kv/{key}?{mode}", token=secret),
        node.begin("PUT", f"txn?{mode}", [{"KV": {"Verb": "get", "Key": key}}], token=secret),
    ]


def check_read(state, node, response):
    if response.status == 200 and "after-revocation/" in response.text and not _is_dry_run(state):
        state.report("revoked-reads-nothing-new", f"a revoked token gets {response} on {node}")


def _is_dry_run(state):
    # With `acl.enforce = false`, a server allows any KV read:
    # acl.md#enable-acls-in-a-running-cluster
    return not all(one.settings["acl"].get("enforce", True) for one in state.cluster.servers())


def _key_after(token):
    return f"after-revocation/{token['AccessorID']}"


def _healthy_server(state):
    servers = state.cluster.servers() if state.cluster.security else ()
    return next((server for server in servers if state.must_serve(server, "dc1")), None)
