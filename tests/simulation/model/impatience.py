"""Clients that disconnect at a random point of their requests, as real ones do on a timeout."""

from random import Random

from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.model.records import read

NAME = "impatient"
NODE = {"Node": f"external-{NAME}", "Address": "10.9.9.9"}
QUERY = {"Name": NAME, "Service": {"Service": NAME}}

READS = [
    ("GET", path, None)
    for path in (
        "acl/token/self",
        "agent/connect/ca/leaf/impatient-{number}",
        "agent/doctor",
        "agent/why/dns/service-a",
        "catalog/nodes?consistent",
        "health/service/service-a?dc=dc1&cached",
        "kv/keys/?recurse&consistent",
        "kv/keys/a?dc=dc2",
        "operator/autopilot/health",
        "query/query-a/execute?dc=dc1",
        "snapshot",
    )
]
WRITES = [
    ("PUT", f"kv/{NAME}?dc=dc1", 1),
    ("PUT", "config", {"Kind": "service-defaults", "Name": NAME}),
    # The rest have several steps. Those that would change the cluster, such as a recovery, are in
    # `scenarios/test_whole_writes.py`.
    ("PUT", "agent/service/register", {"Name": NAME, "Check": {"TTL": "9000h"}}),
    ("PUT", f"agent/service/deregister/{NAME}", None),
    ("PUT", f"agent/service/maintenance/{NAME}?enable=true", None),
    ("PUT", f"agent/service/maintenance/{NAME}?enable=false", None),
    ("PUT", "agent/check/register", {"Name": NAME, "ServiceID": NAME, "TTL": "9000h"}),
    ("PUT", f"agent/check/deregister/{NAME}", None),
    ("PUT", f"agent/check/pass/service:{NAME}?note={NAME}", None),
    ("PUT", f"agent/check/warn/service:{NAME}?note={NAME}", None),
    ("PUT", f"node/maintenance/{{peer}}?service={NAME}&enable=true", None),
    ("PUT", f"node/deregister/{{peer}}?service={NAME}", None),
    ("PUT", "catalog/register?dc=dc1", NODE),
    ("PUT", "catalog/deregister", NODE),
    ("PUT", "txn", [{"KV": {"Verb": "set", "Key": NAME}}, {"Node": {"Verb": "set", "Node": NODE}}]),
    ("POST", "query", QUERY),
    ("PUT", f"routing/{NAME}", {"Targets": [{"Name": NAME, "Weight": 1}]}),
    ("DELETE", f"routing/{NAME}", None),
]
REQUESTS_PER_POLL = 3


class ImpatientClients:
    """Send requests to random agents, and disconnect after 0.1 ms to 1 s."""

    def __init__(self, nodes):
        self._nodes = nodes
        self._rng = Random(scheduler.rng.random())

    def poll(self, *, may_write=True):
        rng = self._rng
        requests = rng.sample(READS + WRITES, REQUESTS_PER_POLL)
        for method, path, body in (one for one in requests if may_write or one in READS):
            node, peer = rng.choices(self._nodes, k=2)
            if node.is_running:
                target = path.format(number=rng.randrange(20), peer=peer.node_name)
                scheduler.after(10 ** rng.uniform(-4, 0), node.begin(method, target, body).cancel)


def abandoned_effects(node):
    """Return what the impatient clients' writes have left in an agent and in its catalog."""
    checks = read(node, "agent/checks").json
    return {
        "service": NAME in read(node, "agent/services").json,
        # Only a status that a client has reported is saved.
        "checks": {
            check_id: check["Status"] if check["Output"] == NAME else None
            for check_id, check in checks.items()
            if NAME in check_id
        },
        "node": bool(read(node, f"catalog/node/{NODE['Node']}").json),
        "query": any(query["Name"] == NAME for query in read(node, "query").json),
        "policy": read(node, f"routing/{NAME}", also=404).status == 200,
    }
