"""The invariant that discovery needs no quorum: consistency.md#catalog-consistency

It holds on every running agent, including one that has had a fault. With ACLs, it is checked with
a narrow token, and with a prepared query that has that token.
"""

from tests.simulation.model.records import port_of

START_S = 15
"""An agent that has started or resumed may wait this long for its peers and its tokens."""
TOKEN_SPREAD_S = 3
"""The time in which a new token reaches the disks of all agents."""
QUERY = "with-token"
READS = ("health/service/web?passing", "catalog/service/web", "catalog/service/web?consistent")
WRITES = (
    ("agent/service/register", {"Name": "local", "Check": {"TTL": "9000h"}}),
    ("agent/check/pass/service:local", None),
    ("agent/service/maintenance/local?enable=true", None),
    ("agent/service/deregister/local", None),
)


def create_tokens(state):
    """Give each datacenter a token that can write only the service `local`, and a query with it."""
    for datacenter in state.cluster.datacenters:
        server = state.cluster.servers(datacenter)[0]
        token = {"ServiceIdentities": [{"ServiceName": "local"}], "Local": True}
        secret = state.narrow_tokens[datacenter] = server.put("acl/token", token)["SecretID"]
        server.post("query", {"Name": QUERY, "Token": secret, "Service": {"Service": "web"}})
    state.cluster.advance(TOKEN_SPREAD_S)


def must_read(state, node):
    """Return whether an agent must return the instances that it has."""
    # Without saved tokens, an agent needs a leader: acl.md#acls-during-a-server-outage
    if state.cluster.security and node in state.lost_tokens:
        return False
    # A duplicate gets the name of a failed host: troubleshooting.md#duplicate-node-names-and-ids
    if node in state.duplicated and node in state.faulty:
        return False
    return node.is_running and state.cluster.now - node.running_since > START_S


def must_write(state, node):
    """Return whether an agent must accept the writes that do not go through Raft."""
    # A write needs a disk: data-directory.md#disk-failures-and-data-corruption
    return must_read(state, node) and not node.disk_error and "limits" not in node.settings


def must_answer(state, node, lookup):
    """Return whether a local lookup must not fail. Only an empty result may become an error.

    docs/reference/catalog-guarantees.md#errors-instead-of-empty-results
    """
    if lookup.datacenter != node.datacenter or not must_read(state, node):
        return False
    intact = set(state.cluster.agents(node.datacenter)) - state.faulty - state.cut_off
    if node in intact and len(intact) > 1:
        return True  # It has neither restarted nor been alone.
    certain, _ = state.instances(lookup, state.recent_values)
    has_own_or_external = any(host in (node, None) for host in certain.values())
    return has_own_or_external and node not in state.lost_records


def probe(state, node):
    """Look up the agent's own instance of `web`, and register, update and remove a service."""
    if not must_read(state, node):
        return
    token, names = state.narrow_tokens.get(node.datacenter), ["web.service"]
    if token and node not in state.lost_records:
        names.append(f"{QUERY}.query")
    for name in names:
        if port_of(node) not in (answer := node.dns(name)).values:
            state.report("local-dns", f"{node} answers {name} with {answer}")
    for path in READS:
        if not (response := node.http("GET", path, token=token)).json:
            state.report("local-read", f"{path} on {node} gets {response}")
    for path, body in WRITES if must_write(state, node) else ():
        if (response := node.http("PUT", path, body, token=token)).status != 200:
            state.report("local-write", f"{path} on {node} gets {response}")
    if token and denies_by_default(node):
        response = node.http("PUT", "agent/service/register", {"Name": "other"}, token=token)
        if response.status != 403:
            state.report("local-denial", f"a forbidden registration on {node} gets {response}")


def denies_by_default(node):
    acl = node.settings["acl"]
    return acl.get("enforce", True) and acl["default_policy"] == "deny"
