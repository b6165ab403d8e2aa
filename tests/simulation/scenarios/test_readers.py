"""docs/reference/catalog-guarantees.md: "What each reader gets"."""

from functools import partial

import pytest

from tests.simulation.clients import SERVFAIL
from tests.simulation.cluster import GOSSIP
from tests.simulation.readers import Followers, agent_settings

pytestmark = pytest.mark.slow

OWN = "exporter"
"""The service on the readers' host. The other host has `web`, and replaces `old` with `new`."""
SERVICES = [OWN, "web", "old", "new"]
OUTCOMES = {("new", "web"): "current", ("old", "web"): "last known"}
"""The words for the services of the other host that a reader has."""
RESPONSE_S = 0.5
"""A request that takes longer is waiting for the sync."""


# A reader returns the services that it finds, or a word for its failure.


def dns(node):
    if node.dns("web.service") == SERVFAIL:
        return "error"
    return {name for name in SERVICES if node.dns(f"{name}.service").values}


def health(node, query):
    found = set()
    for name in SERVICES:
        response = node.begin("GET", f"health/service/{name}{query}").wait(RESPONSE_S)
        if response.status == 200:
            statuses = [{check["Status"] for check in one["Checks"]} for one in response.json]
            if {"passing"} in statuses:
                found.add(name)
        elif name == "web":
            return "error" if response.status else "waits"
    return found


def service_list(node):
    response = node.begin("GET", "catalog/services").wait(RESPONSE_S)
    if response.status == 200:
        return set(response.json)
    return "error" if response.status else "waits"


class Scene:
    """A server, a host with applications, and the host of the readers, which have all synced."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.server, self.other = cluster.start("s1 c2")
        (self.agent,) = cluster.start("c1", **agent_settings(SERVICES))
        for node, name in (self.agent, OWN), (self.other, "web"), (self.other, "old"):
            node.register(name, 80, Check=None)
        followers = Followers(self.agent, SERVICES, cluster.directory)
        self.followers = {
            "Picker": followers.picked,
            "Watch of a service, with `passingonly`": lambda: followers.watched,
            "Watch of the list of services": lambda: followers.watched_list,
            "Template with `service()`": partial(followers.rendered, "service"),
            "Template with `services()`": partial(followers.rendered, "services"),
            "Eureka, full fetch": followers.eureka_full.services,
            "Eureka, delta fetch": followers.eureka_delta.services,
            "xDS": lambda: followers.xds,
        }
        self.readers = {
            "DNS": partial(dns, self.agent),
            "Health query with `?passing`": partial(health, self.agent, "?passing"),
            "Health query without it": partial(health, self.agent, ""),
            "List of services": partial(service_list, self.agent),
            **self.followers,
        }
        self.interrupted = set()
        """The followers that have been without `web` at any time."""
        cluster.wait_until(lambda: set(self.outcomes().values()) == {"last known"})

    def outcomes(self):
        return {name: self._outcome(read()) for name, read in self.readers.items()}

    def _outcome(self, found):
        if isinstance(found, str):
            return found
        if OWN not in found:
            return f"lacks the host's own service: {found}"
        return OUTCOMES.get(tuple(sorted(found - {OWN, "consul"})), found)

    def deploy(self):
        self.other.register("new", 80, Check=None)
        self.other.put("agent/service/deregister/old")

    def advance(self, seconds):
        for _ in self.cluster.during(seconds, every_s=0.1):
            self.interrupted |= {
                name for name, read in self.followers.items() if "web" not in read()
            }


def starting(scene):
    scene.cluster.isolate(scene.agent)
    scene.agent.kill()
    scene.deploy()
    scene.agent.start()
    scene.advance(3)


def alone(scene):
    scene.cluster.isolate(scene.agent, traffic=GOSSIP)
    scene.advance(40)
    scene.deploy()
    scene.advance(5)


def restarted_without_peers(scene):
    starting(scene)
    scene.advance(40)


def without_servers(scene):
    scene.server.power_off()
    scene.advance(40)
    scene.deploy()
    scene.advance(5)


STATES = {
    # The steps, and the outcome for DNS, health queries, the list of services and all followers.
    "Starting": (starting, "error", "waits", "waits", "last known"),
    "Alone": (alone, "error", "error", "last known", "last known"),
    "Restarted without peers": (restarted_without_peers, "error", "error", "error", "last known"),
    "Without servers": (without_servers, "current", "current", "current", "current"),
}


@pytest.mark.parametrize("state", STATES)
def test_each_reader_gets_what_the_manual_says_and_then_recovers(cluster, state):
    scene = Scene(cluster)
    begin, of_dns, of_health, of_list, of_followers = STATES[state]
    begin(scene)
    assert scene.outcomes() == {
        "DNS": of_dns,
        "Health query with `?passing`": of_health,
        "Health query without it": of_health,
        "List of services": of_list,
        **dict.fromkeys(scene.followers, of_followers),
    }
    assert state == "Starting" or scene.agent.dns(f"{OWN}.service").values == [80]

    cluster.heal()
    if scene.server.is_stopped:
        scene.server.start()
    scene.advance(40)
    assert scene.outcomes() == dict.fromkeys(scene.readers, "current")
    assert scene.interrupted == set()
