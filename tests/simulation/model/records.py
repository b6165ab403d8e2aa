"""The kinds of record. To test another kind everywhere, add a class, and list it in `KINDS`.

A record has a one-letter name and a value, which is a number or None for "absent".
"""

from enum import Enum, auto
from hashlib import sha256
from uuid import UUID

NAMES = "abcde"
PRESENT = 1
"""The value of a record whose kind cannot hold a number."""


class Storage(Enum):
    AGENT = auto()
    """The disk of the agent that owns the record."""
    CATALOG = auto()
    """The agents of a datacenter. The last write wins."""
    RAFT = auto()


class UnavailableError(Exception):
    """An agent responded to a read with an error."""


def read(node, path, *, also=None, token=None):
    """Return the response to a GET request if its status is 200 or `also`."""
    response = node.http("GET", path, token=token)
    if response.status not in (200, also):
        raise UnavailableError(f"GET {path} on {node}: {response}")
    return response


def port_of(node):
    """Return the port of a host's configured services. No other host has the same."""
    return 10_000 + int(node.name, 36)


def configured_services(node, names):
    """Return the services on which checks, maintenance, queries and policies act."""
    services = [{"name": "web"}]
    for name in names:
        services.append({"name": f"check-{name}", "check": {"ttl": "9000h"}})
        services.append({"name": f"maintenance-{name}"})
    return [service | {"port": port_of(node)} for service in services]


class Kind:
    storage: Storage
    dns_suffix = "service"
    """The record `a` affects the lookup of `KIND-a.SUFFIX`. None if it affects no lookup."""
    is_in_health_api = True
    """Whether `/v1/health/service/KIND-a` lists the same instances as DNS."""
    holds_number = True
    needs_acls = False

    def __repr__(self):
        return type(self).__name__.lower()

    def __hash__(self):
        return hash(repr(self))

    def owner(self, node):
        """Return the host or the datacenter whose record a request to `node` affects."""
        return node if self.storage is Storage.AGENT else node.datacenter

    def write(self, node, name, value):
        """Return the response, or None if there was nothing to send. So does `delete`."""
        raise NotImplementedError

    def delete(self, node, name):
        raise NotImplementedError

    def read(self, node, name):
        """Return the value, or raise `UnavailableError`."""
        raise NotImplementedError

    def instances(self, value, node):
        """Return the hosts, by port, of the instances that `node` contributes to the lookup."""
        return {port_of(node): node} if value else {}


class Service(Kind):
    storage = Storage.AGENT

    def write(self, node, name, value):
        body = {"Name": f"service-{name}", "Port": value}
        return node.http("PUT", "agent/service/register", body)

    def delete(self, node, name):
        return node.http("PUT", f"agent/service/deregister/service-{name}")

    def read(self, node, name):
        return (read(node, f"agent/service/service-{name}", also=404).json or {}).get("Port")

    def instances(self, value, node):
        return {value: node} if value else {}


class Check(Kind):
    """The status of a TTL check. It is present while the check passes."""

    storage, holds_number = Storage.AGENT, False

    def write(self, node, name, value):
        return node.http("PUT", f"agent/check/pass/service:check-{name}")

    def delete(self, node, name):
        return node.http("PUT", f"agent/check/fail/service:check-{name}")

    def read(self, node, name):
        check = read(node, "agent/checks").json[f"service:check-{name}"]
        return PRESENT if check["Status"] == "passing" else None


class Maintenance(Kind):
    storage, holds_number = Storage.AGENT, False

    def write(self, node, name, value):
        return node.http("PUT", f"agent/service/maintenance/maintenance-{name}?enable=true")

    def delete(self, node, name):
        return node.http("PUT", f"agent/service/maintenance/maintenance-{name}?enable=false")

    def read(self, node, name):
        checks = read(node, "agent/checks").json
        return PRESENT if f"_service_maintenance:maintenance-{name}" in checks else None

    def instances(self, value, node):
        return super().instances(not value, node)


class External(Kind):
    storage = Storage.CATALOG

    def write(self, node, name, value):
        service = {"Service": f"external-{name}", "Port": value}
        body = {"Node": f"external-{name}", "Address": "192.0.2.1", "Service": service}
        return node.http("PUT", "catalog/register", body)

    def delete(self, node, name):
        return node.http("PUT", "catalog/deregister", {"Node": f"external-{name}"})

    def read(self, node, name):
        entries = read(node, f"catalog/service/external-{name}").json
        return entries[0]["ServicePort"] if entries else None

    def instances(self, value, node):
        return {value: None} if value else {}


class Query(Kind):
    storage, dns_suffix, is_in_health_api = Storage.CATALOG, "query", False

    def write(self, node, name, value):
        body = {"Name": f"query-{name}", "Service": {"Service": "web"}, "DNS": {"TTL": f"{value}s"}}
        if found := self._find(node, name):
            return node.http("PUT", f"query/{found[0]['ID']}", body)
        return node.http("POST", "query", body)

    def delete(self, node, name):
        return _worst(node.http("DELETE", f"query/{one['ID']}") for one in self._find(node, name))

    def read(self, node, name):
        found = self._find(node, name)
        return int(found[0]["DNS"]["TTL"].removesuffix("s")) if found else None

    def _find(self, node, name):
        found = [query for query in read(node, "query").json if query["Name"] == f"query-{name}"]
        return sorted(found, key=lambda query: bool(query.get("NameHeldBy")))


class Policy(Kind):
    storage, is_in_health_api = Storage.CATALOG, False

    def write(self, node, name, value):
        body = {"Targets": [{"Name": "web", "Weight": value}]}
        return node.http("PUT", f"routing/policy-{name}", body)

    def delete(self, node, name):
        return node.http("DELETE", f"routing/policy-{name}")

    def read(self, node, name):
        policy = read(node, f"routing/policy-{name}", also=404).json
        return policy["Targets"][0]["Weight"] if policy else None


class Key(Kind):
    """A KV entry in dc1, which agents in dc2 reach over the WAN."""

    storage, dns_suffix = Storage.RAFT, None

    def owner(self, node):
        return "dc1"

    def write(self, node, name, value):
        return node.http("PUT", f"kv/keys/{name}?dc=dc1", value)

    def delete(self, node, name):
        return node.http("DELETE", f"kv/keys/{name}?dc=dc1")

    def read(self, node, name):
        # A stale read shows whether a server's own copy is right.
        return read(node, f"kv/keys/{name}?raw&dc=dc1" + "&stale" * node.is_server, also=404).json


class Session(Kind):
    """A session that depends on the health of its node."""

    storage, dns_suffix, holds_number = Storage.RAFT, None, False

    def owner(self, node):
        return node

    def write(self, node, name, value):
        return node.http("PUT", "session/create", {"Name": name})

    def delete(self, node, name):
        return _worst(node.http("PUT", f"session/destroy/{one}") for one in self._find(node, name))

    def read(self, node, name):
        return PRESENT if self._find(node, name) else None

    def _find(self, node, name):
        sessions = read(node, f"session/node/{node.node_name}").json
        return [session["ID"] for session in sessions if session["Name"] == name]


class Token(Kind):
    """A global ACL token. It is present on an agent that accepts its secret."""

    storage, dns_suffix, holds_number, needs_acls = Storage.RAFT, None, False, True

    def owner(self, node):
        return "dc1"

    def write(self, node, name, value):
        ids = {"AccessorID": _uuid(name), "SecretID": _uuid(f"secret {name}")}
        return node.http("PUT", "acl/token", ids | {"Policies": [{"Name": "discovery"}]})

    def delete(self, node, name):
        return node.http("DELETE", f"acl/token/{_uuid(name)}")

    def read(self, node, name):
        response = read(node, "agent/members", also=403, token=_uuid(f"secret {name}"))
        return PRESENT if response.status == 200 else None


def _uuid(text):
    return str(UUID(bytes=sha256(text.encode()).digest()[:16], version=4))


def _worst(responses):
    return max(responses, key=lambda response: response.status != 200, default=None)


KINDS = {
    kind.__name__.lower(): kind()
    for kind in (Service, Check, Maintenance, External, Query, Policy, Key, Session, Token)
}
