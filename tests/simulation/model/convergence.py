"""The invariants that hold once the faults have ended and the agents have caught up."""

import asyncio
import re
import time

from cryptography import x509

from tests.simulation.downtime import disagreements
from tests.simulation.kernel.network import network
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.model import discovery
from tests.simulation.model.records import Storage, UnavailableError, read
from tests.simulation.model.workload import content
from tests.simulation.node import ALIVE

TASKS_MAX, SOCKETS_MAX = 150, 80
HTTP_SHARE = 0.25
"""The share of lookups that are repeated through the HTTP API, which costs far more than DNS."""


class NotConvergedError(Exception):
    """Its arguments are the name of an invariant and a description of the violation."""


def expect(invariant, subject, found, expected):
    if found != expected:
        raise NotConvergedError(invariant, f"{subject}: {found}, expected {expected}")


class Inspection:
    """One comparison of all running agents with the model."""

    def __init__(self, state, watchers):
        self._state, self._cluster, self._watchers = state, state.cluster, watchers
        self._nodes = [node for node in self._cluster.nodes if node.is_running]
        self._is_whole = self._nodes == self._cluster.nodes
        self._values = {}

    def run(self):
        """Return the value of each record, or raise `NotConvergedError`."""
        # Cheap checks come first, because an inspection is repeated until it passes.
        checks = [self._members, self._servers, self._records, self._lookups, self._sessions]
        checks += [self._watches, self._certificate, self._resources]
        if self._is_whole:
            checks += [self._catalog, self._doctor, self._downtime]
        elif any(node.is_server and node.is_stopped for node in self._cluster.nodes):
            checks.remove(self._servers)  # Autopilot may have removed the stopped ones.
            if not all(map(self._state.has_quorum, self._cluster.datacenters)):
                checks = [self._records_without_servers]
        try:
            for check in checks:
                for node in self._nodes:
                    check(node)
        except UnavailableError as error:
            raise NotConvergedError("available", str(error)) from None
        return self._values

    def _peers(self, node):
        return [peer for peer in self._nodes if peer.datacenter == node.datacenter]

    def _members(self, node):
        expected = sorted((peer.node_name, peer.ip) for peer in self._peers(node))
        expect("members", f"the members on {node}", _alive(node, "agent/members"), expected)

    def _servers(self, node):
        if not node.is_server:
            return
        servers = [server for server in self._nodes if server.is_server]
        wan = sorted((f"{one.node_name}.{one.datacenter}", one.ip) for one in servers)
        expect("wan-members", f"the WAN pool on {node}", _alive(node, "agent/members?wan=1"), wan)
        peers = read(node, "operator/raft/configuration").json["Servers"]
        found = sorted((peer["Address"], peer["Voter"]) for peer in peers)
        voters = sorted((f"{one.ip}:8300", True) for one in self._cluster.servers(node.datacenter))
        expect("voters", f"the Raft peers on {node}", found, voters)
        response = node.begin("DELETE", "kv/probe").wait()
        expect("available", f"a write on {node}", response.text.strip(), "true")

    def _records(self, node, storages=tuple(Storage)):
        for record, values in self._state.values.items():
            kind = record.kind
            if kind.owner(node) != record.owner or kind.storage not in storages:
                continue
            value = kind.read(node, record.name)
            # A stopped agent may have the only copy: consistency.md#catalog-consistency
            may_be_behind = kind.storage is Storage.CATALOG and not self._is_whole
            allowed = values.recent if may_be_behind else values.final
            if value not in allowed:
                expect(f"durable-{kind}", f"{record} on {node}", value, allowed)
            agreed = self._values.setdefault(record, value)
            expect(f"agreed-{kind}", f"{record} on {node}, unlike other agents", value, agreed)

    def _records_without_servers(self, node):
        """Compare the agents that have found each other, and that give results."""
        discovery.probe(self._state, node)
        try:
            if len(_alive(node, "agent/members")) == len(self._peers(node)):
                self._records(node, (Storage.AGENT, Storage.CATALOG))
        except UnavailableError:
            pass  # docs/reference/catalog-guarantees.md#errors-instead-of-empty-results

    def _lookups(self, node):
        for lookup in self._state.lookups(node):
            instances, _ = self._state.instances(lookup, lambda record: [self._values.get(record)])
            ports = sorted(port for port, host in instances.items() if not host or host.is_running)
            name = lookup.dns_name(node)
            subject = f"{name} on {node}"
            expect("dns", subject, node.dns(name), ("NOERROR" if ports else "NXDOMAIN", ports))
            if scheduler.rng.random() > HTTP_SHARE:
                continue
            if lookup.kind.is_in_health_api:
                path = f"health/service/{lookup.service}?passing&dc={lookup.datacenter}"
                found = sorted(entry["Service"]["Port"] for entry in read(node, path).json)
                expect("health", subject, found, ports)
            if name.endswith(".service"):
                why = read(node, f"agent/why/dns/{lookup.service}", also=404).json or {}
                found = sorted(one["Port"] for one in why.get("Instances", ()) if one["Answered"])
                expect("why", subject, found, ports)
        for peer in self._peers(node):
            answer = node.dns(f"{peer.node_name}.node", "A")
            expect("dns", f"the address of {peer} on {node}", answer, ("NOERROR", [peer.ip]))

    def _sessions(self, node):
        holders = {session["Node"] for session in read(node, "session/list").json}
        stopped = holders - {peer.node_name for peer in self._nodes}
        expect("sessions-end", f"stopped hosts with sessions on {node}", stopped, set())

    def _watches(self, node):
        for watcher in self._watchers:
            if watcher.node is node:
                watcher.poll()
                current = content(read(node, watcher.path, also=404).json)
                subject = f"{watcher.path} on {node} at index {watcher.index}"
                expect("watch", subject, content(watcher.result), current)

    def _certificate(self, node):
        if self._cluster.security:
            pem = read(node, "agent/connect/ca/leaf/web").json["CertPEM"]
            leaf = x509.load_pem_x509_certificate(pem.encode())
            start, end = leaf.not_valid_before_utc, leaf.not_valid_after_utc
            is_valid = start.timestamp() <= time.time() < end.timestamp()
            expect("leaf", f"the leaf on {node} ({start} to {end}) is valid", is_valid, True)

    def _resources(self, node):
        tasks = len(asyncio.all_tasks(node.process.main_thread.loop))
        sockets = len(node.process.sockets)
        if tasks > TASKS_MAX or sockets > SOCKETS_MAX:
            raise NotConvergedError("bounded", f"{node} has {tasks} tasks and {sockets} sockets")

    def _catalog(self, node):
        names = [entry["Node"] for entry in read(node, "catalog/nodes").json]
        found = sorted(name for name in names if not name.startswith("external-"))
        expected = sorted(peer.node_name for peer in self._peers(node))
        expect("nodes", f"the nodes on {node}", found, expected)
        agrees = read(node, "agent/consistency").json["Agrees"]
        expect("consistency", f"{node} agrees with its peers", agrees, True)

    def _downtime(self, node):
        services = [
            lookup.service
            for lookup in self._state.lookups(node)
            if lookup.kind.is_in_health_api and lookup.datacenter == node.datacenter
        ]
        expect("downtime", "the history differs from DNS", disagreements(node, services), [])

    def _doctor(self, node):
        # A stateful firewall can pass UDP, so that `doctor` finds it before gossip does:
        # docs/discovery/firewalls.md#outbound-only-hosts-and-nat
        true_reports = tuple(
            f"{peer.node_name}: no answer over TCP"
            for peer in self._peers(node)
            if network.flows is not None and (node.rule_name, peer.rule_name) in network.firewall
        )
        # With such a report, `doctor` also lists the flapping nodes, which alone do not fail it.
        true_reports += tuple(f"{peer.node_name}: is flapping" for peer in self._peers(node))
        problems = [one for one in node.doctor(services=False) if not one.startswith(true_reports)]
        expect("doctor-is-quiet", f"doctor on {node}", problems, [])
        if node is self._nodes[0]:
            details = read(node, "agent/doctor").json["Details"]
            for outage in (one for one in details if one["Severity"] == "outage"):
                # The outage may be of one name of the service, such as that in another datacenter.
                named = re.search(r"for the name (\S+),", outage["Text"])
                name = named[1] if named else f"{outage['Name']}.service"
                found = node.dns(name).values
                expect("no-false-outage", f"the instances of {name}, which is down", found, [])


def _alive(node, path):
    members = read(node, path).json
    return sorted((one["Name"], one["Addr"]) for one in members if one["Status"] == ALIVE)
