"""Asks for a name, and reads the outages that follow."""

EXPIRING = {"TTL": "1h", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"}


def outages(node, state="outage"):
    """Return the services in a state, on which `doctor` and both kinds of metrics must agree."""
    details = node.get("agent/doctor")["Details"]
    names = [one["Name"] for one in details if one["Severity"] == state and one["Name"]]
    lines = node.http("GET", "agent/metrics/services").text.splitlines()
    alerting = [
        one for one in lines if one.startswith(f"consul_service_{state}") and one[-1] == "1"
    ]
    assert [line.split('"')[1] for line in alerting] == names
    gauges = node.get("agent/metrics")["Gauges"]
    counted = [one for one in gauges if one["Labels"].get("severity") == state]
    total = sum(one["Value"] for one in counted if one["Labels"]["subject"] != "store")
    # A client with a live server leaves the catalog's problems to that server.
    assert total == (0 if not node.is_server and has_live_server(node) else len(names))
    return names


def has_live_server(node):
    members = node.get("agent/members")
    return any(one["Tags"]["role"] == "consul" and one["Status"] == 1 for one in members)


def withdrawn(node):
    assert outages(node) == []
    return outages(node, "withdrawn")


def keep_asking(cluster, node, seconds, name="web.service"):
    for _ in cluster.during(seconds, every_s=3):
        node.dns(name)


def reasons(node, name):
    return [one["Reason"] for one in node.get(f"agent/why/service/{name}?former")["Former"]]
