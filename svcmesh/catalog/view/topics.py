"""The topics that a blocking query can wait for. `svcmesh.lib.loop.watches` holds the watches.

A topic identifies the part of the catalog that a response was built from. The view tracks an index
per topic and wakes only the watches that a change affects, so a change to `db` does not wake a
watch of `web`.
"""

from enum import StrEnum
from typing import NamedTuple

from svcmesh.catalog.view.rows import canonical_address
from svcmesh.lib.loop import watches


class Part(StrEnum):
    """Parts of the catalog that are watched."""

    NODES = "nodes"
    """The list of nodes and their own fields."""
    SERVICES = "services"
    """The list of service names and their tags."""
    INSTANCES = "instances"
    """The instances of all services, with the nodes they run on."""
    CHECKS = "checks"
    """All checks of all nodes."""
    NODE = "node"
    """One node and its services."""
    NODE_CHECKS = "node-checks"
    """The checks of one node and of its services."""
    SERVICE = "service"
    """The instances of one service, with the nodes they run on."""
    SERVICE_CHECKS = "service-checks"
    """The checks that determine the health of one service's instances."""
    SERVICE_SUSPECTS = "service-suspects"
    """Which of the nodes that run one service are suspected."""
    ADDRESS = "address"
    """The nodes that have one IP address. It shares the index of `NODES`."""
    COORDINATES = "coordinates"
    """The network coordinates of all nodes."""
    QUERIES = "queries"
    """The prepared queries."""
    POLICIES = "policies"
    """All routing policies."""
    POLICY = "policy"
    """One routing policy."""


class Topic(NamedTuple):
    """A part of the catalog; `key` is a name in lower case, an IP address, or empty."""

    part: Part
    key: str = ""


NODES = Topic(Part.NODES)
SERVICES = Topic(Part.SERVICES)
INSTANCES = Topic(Part.INSTANCES)
CHECKS = Topic(Part.CHECKS)
COORDINATES = Topic(Part.COORDINATES)
QUERIES = Topic(Part.QUERIES)
POLICIES = Topic(Part.POLICIES)


def node_topic(name: str) -> Topic:
    """Return the watch topic for one node and its services."""
    return Topic(Part.NODE, name.lower())


def node_checks_topic(name: str) -> Topic:
    """Return the watch topic for the checks of one node and of its services."""
    return Topic(Part.NODE_CHECKS, name.lower())


def service_topic(name: str) -> Topic:
    """Return the watch topic for the instances of one service."""
    return Topic(Part.SERVICE, name.lower())


def service_checks_topic(name: str) -> Topic:
    """Return the watch topic for the checks of one service's instances and of their nodes."""
    return Topic(Part.SERVICE_CHECKS, name.lower())


def suspects_topic(service: str) -> Topic:
    """Return the watch topic for the suspicions of the nodes that run a service."""
    return Topic(Part.SERVICE_SUSPECTS, service.lower())


def selection_topics(service: str) -> tuple[Topic, ...]:
    """Return the topics that determine which instances of a service receive traffic."""
    return service_topic(service), service_checks_topic(service), suspects_topic(service)


def address_topic(address: str) -> Topic:
    """Return the watch topic for the nodes with this IP address, of which there may be none."""
    return Topic(Part.ADDRESS, canonical_address(address))


def policy_topic(name: str) -> Topic:
    """Return the watch topic for one routing policy, which need not exist."""
    return Topic(Part.POLICY, name.lower())


Watch = watches.Watch[tuple[Part, str]]
Watches = watches.WatchRegistry[tuple[Part, str]]
