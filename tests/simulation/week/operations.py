"""Planned changes to hosts, agents and security. Each is a function or, with pauses, a generator.

An event that does not apply to the cluster, such as rotating a token without ACLs, does nothing.
"""

import os
from base64 import b64encode
from math import inf
from uuid import uuid4

from svcmesh.acl.records import ANONYMOUS
from tests.simulation.cluster import WAN_ROUND_TRIPS_S
from tests.simulation.security import POLICIES
from tests.simulation.week.site import CHECK_INTERVAL_S, DRAIN_S

# Hosts


def reboot(site):
    """Reboot a host, whose applications stop before its agent and start after it."""
    # docs/operate/restarts.md#reboot-a-host
    node = _choose_host(site)
    running = [one for one in site.find(node=node) if one.serves_since < inf]
    site.stop(*running)
    _power_cycle(site, node)
    site.start(*running)
    site.reboots[node.node_name] += 1


def maintain_host(site):
    """Reboot a host in maintenance mode, whose applications stay registered."""
    # docs/operate/restarts.md#reboot-a-host
    node = _choose_host(site)
    running = [one for one in site.find(node=node) if one.serves_since < inf]
    for one in running:
        one.serves_since = inf
    node.put("agent/maintenance?enable=true")
    site.cluster.advance(DRAIN_S)
    site.exit(*running)
    site.pause(0, 20)
    _power_cycle(site, node)
    site.pause(0, 10)
    for one in running:
        site.listen(one)
    site.cluster.advance(2 * CHECK_INTERVAL_S)
    node.put("agent/maintenance?enable=false")
    site.wait_until_passing(*running)


def _choose_host(site):
    """Return a host other than the only server, without which writes would really fail."""
    has_spare = len(site.cluster.servers()) >= 3
    return site.rng.choice(site.cluster.agents() if has_spare else site.clients())


def _power_cycle(site, node):
    idle = [one for one in site.find(node=node) if one.listener]
    stopped_at = site.cluster.now
    site.stop_agent(node)
    site.exit(*idle)
    node.power_off()
    site.pause(15, 90)
    site.start_agent(node)
    site.downtime_s[node.node_name] += site.cluster.now - stopped_at


def autoscale(site):
    # docs/operate/cluster-operations.md#node-names-and-autoscaling
    ephemeral = {"leave_on_shutdown": True} if site.cluster.security else {}
    nodes = [_add_host(site, "c", **ephemeral) for _ in range(site.rng.randint(1, 2))]
    site.deploy("web", nodes)
    yield
    for node in nodes:
        instances = site.find(node=node)
        if site.rng.random() < 0.5:
            site.stop(*instances)
        else:
            for one in instances:
                site.forget(one)
        site.stop_agent(node)
        site.cluster.advance(DRAIN_S)
        site.exit(*instances)
        site.cluster.nodes.remove(node)
        node.power_off()


def restart_agents(site, change=lambda node: None):
    """Restart the servers and then the clients, one at a time, after applying `change` to each."""
    # docs/operate/upgrading.md#rolling-upgrade
    nodes = site.rng.sample(site.cluster.nodes, len(site.cluster.nodes))
    for node in sorted(nodes, key=lambda node: not node.is_server):
        change(node)
        withdrawn = site.stop_agent(node)
        site.pause(0.5, 3)
        site.start_agent(node)
        site.wait_until_passing(*withdrawn)
        site.pause(1, 3)


def replace_server(site):
    # docs/operate/cluster-operations.md#add-remove-or-replace-a-server
    old = site.rng.choice(site.cluster.servers())
    _add_host(site, "s")
    site.retire(old)
    site.wait_for_autopilot()


def add_datacenter(site):
    """Add a datacenter, whose service is looked up from the first, and later retire it."""
    # docs/discovery/datacenters.md
    cluster, settings = site.cluster, site.cluster.servers()[0].settings
    if "acl" in settings and not cluster.security:
        return  # ACL replication needs TLS
    cluster.set_wan_round_trip(site.rng.choice(WAN_ROUND_TRIPS_S))
    server = _add_host(site, "t")
    client = _add_host(site, "d")
    (instance,) = site.deploy("web", [client])
    site.names.append("web.service.dc2")
    yield
    # docs/discovery/datacenters.md#retire-a-datacenter
    site.names.remove("web.service.dc2")
    site.scraped.remove(server)
    site.stop(instance)
    site.retire(client)
    site.retire(server)


def _add_host(site, role, **settings):
    """Start and return a new host. `role` is the first letter of its name, as in `Cluster`."""
    cluster, peer = site.cluster, site.cluster.servers()[0]
    (node,) = cluster.add(f"{role}{next(site.host_numbers)}", **settings)
    if role == "s":
        del node.settings["bootstrap_expect"]
    if not cluster.security:
        node.settings |= {key: peer.settings[key] for key in ("encrypt",) if key in peer.settings}
        if "acl" in peer.settings:
            tokens = {"agent": _create_agent_token(peer, node)}
            node.settings["acl"], node.token = peer.settings["acl"] | {"tokens": tokens}, peer.token
    cluster.launch([node])
    site.admit(node)
    return node


# Security


def rotate_key(site):
    # docs/operate/security.md#rotate-the-gossip-key
    cluster = site.cluster
    if "encrypt" not in cluster.servers()[0].settings:
        return
    if cluster.security and site.rng.random() < 0.5:
        new = _replace_key(site, cluster.servers()[0], cluster.security.keys["wan"], "?wan")
        cluster.security.keys["wan"] = new
        for node in filter(lambda node: node.is_server, cluster.nodes):
            node.settings["encrypt_wan"] = new
        return
    node = site.rng.choice(cluster.agents())
    new = _replace_key(site, node, node.settings["encrypt"])
    for node in cluster.agents():
        node.settings["encrypt"] = new
    if cluster.security:
        cluster.security.keys["dc1"] = new


def _replace_key(site, node, old, query=""):
    new = _new_key()
    for send, key in ((node.post, new), (node.put, new), (node.delete, old)):
        send(f"operator/keyring{query}", {"Key": key})
        site.pause(0.2, 3)  # the next command starts
    return new


def rotate_tokens(site):
    """Rotate the token of an agent and that of the applications."""
    # docs/operate/acl.md#rotate-tokens
    node = site.rng.choice(site.cluster.agents())
    if "acl" not in node.settings:
        return

    def set_agent_token(secret):
        node.settings["acl"] = node.settings["acl"] | {"tokens": {"agent": secret}}
        node.reload()

    for old, install in (
        (node.settings["acl"]["tokens"]["agent"], set_agent_token),
        (site.token, lambda secret: setattr(site, "token", secret)),
    ):
        accessor = node.http("GET", "acl/token/self", token=old).json["AccessorID"]
        secret = node.put(f"acl/token/{accessor}/clone")["SecretID"]
        if len(site.cluster.datacenters) > 1:
            # Other datacenters get it within a second (docs/operate/acl.md, "ACL replication").
            site.pause(1, 1)
        install(secret)
        site.pause(1, 3)
        node.delete(f"acl/token/{accessor}")


def enable_acls(site):
    # docs/operate/acl.md#enable-acls-in-a-running-cluster
    cluster = site.cluster
    server = cluster.servers()[0]
    if "acl" in server.settings or len(cluster.datacenters) > 1:
        return
    key = _new_key()
    # docs/operate/security.md#enable-gossip-encryption-in-a-running-cluster
    for incoming, outgoing in ((False, False), (False, True), (True, True)):
        stage = {"encrypt_verify_incoming": incoming, "encrypt_verify_outgoing": outgoing}
        _restart_with(site, {"encrypt": key, **stage})
    acl = {"enabled": True, "default_policy": "deny", "enable_token_persistence": True}
    _restart_with(site, {"acl": acl | {"enforce": False}})
    management_token = server.put("acl/bootstrap")["SecretID"]
    for node in cluster.nodes:
        node.token = management_token
    tokens = {node: _create_agent_token(server, node) for node in cluster.nodes}
    for node, secret in tokens.items():
        node.put("agent/token/agent", {"Token": secret})
    server.put("acl/policy", {"Name": "discovery", "Rules": POLICIES["discovery"]})
    server.put(f"acl/token/{ANONYMOUS}", {"Policies": [{"Name": "discovery"}]})
    create_application_token(site)
    site.pause(5, 20)
    for node, secret in tokens.items():
        node.settings["acl"] = acl | {"enforce": True, "tokens": {"agent": secret}}
        node.reload()
        site.pause(0.5, 2)
    rotate_key(site)


def create_application_token(site):
    token = {"ServiceIdentities": [{"ServiceName": "web"}]}
    site.token = site.cluster.servers()[0].put("acl/token", token)["SecretID"]


def _restart_with(site, settings):
    restart_agents(site, lambda node: node.settings.update(settings))


def _create_agent_token(server, node):
    identity = {"NodeName": node.node_name, "Datacenter": node.datacenter}
    token = {"SecretID": str(uuid4()), "NodeIdentities": [identity]}
    return server.put("acl/token", token)["SecretID"]


def _new_key():
    return b64encode(os.urandom(32)).decode()


def back_up(site):
    # docs/operate/backup-recovery.md
    response = site.rng.choice(site.cluster.agents()).http("GET", "snapshot")
    assert response.status == 200, response


EVENTS = (
    *(reboot, maintain_host, autoscale, restart_agents, replace_server, add_datacenter),
    *(rotate_key, rotate_tokens, enable_acls, back_up),
)
