"""Clients on every host, which check that no lookup fails or omits a healthy instance."""

from math import inf
from typing import NamedTuple

from tests.simulation.clients import Query
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.week.site import PROPAGATION_S

PAUSE_S = 0.9
"""The mean time between two lookups on one host."""
TIMEOUT_S = 5.0
"""The default of glibc's resolver."""
HTTP_SHARE = 0.3
"""The share of the lookups of `web` that use the HTTP API and the applications' token."""


class Lookup(NamedTuple):
    node: object
    name: str
    request: object
    sent_at: float


class Traffic:
    """Runs whenever the simulation does, including while an event waits for an agent."""

    def __init__(self, site):
        self._site, self._pending, self._count = site, [], 0
        self._tick()

    def _tick(self):
        site, rng = self._site, self._site.rng
        scheduler.after(rng.uniform(0, 2 * PAUSE_S), self._tick)
        self._count += 1
        self._pending = [lookup for lookup in self._pending if not self._finish(lookup)]
        for node in site.available_since if site.names else ():
            name = site.names[(self._count + hash(node)) % len(site.names)]
            if node.datacenter != "dc1":
                name = rng.choice(["web.service.dc1", "web.service"])
            _, service, datacenter = _parse(name, node)
            if service == "web" and rng.random() < HTTP_SHARE:
                path = f"health/service/web?passing&dc={datacenter}"
                request = node.begin("GET", path, token=site.token)
            else:
                request = Query(node, f"{name}.consul", "SRV")
            self._pending.append(Lookup(node, name, request, scheduler.now))

    def _finish(self, lookup):
        """Check the response to a lookup. Return False if it is too early for that."""
        site, request = self._site, lookup.request
        # Lookups fail on a host whose agent is stopped: docs/operate/upgrading.md#rolling-upgrade
        if site.available_since.get(lookup.node, inf) > lookup.sent_at:
            request.cancel()
            return True
        if request.is_done():
            problem = self._find_problem(lookup, request.wait())
        elif scheduler.now < lookup.sent_at + TIMEOUT_S:
            return False
        else:
            request.cancel()
            problem = "timed out"
        is_remote = _parse(lookup.name, lookup.node)[2] != lookup.node.datacenter
        if problem and not (is_remote and site.had_no_server(lookup.sent_at, scheduler.now)):
            where = f"on {lookup.node} at {lookup.sent_at:.1f} s"
            site.report("lookups-succeed", f"the lookup of {lookup.name} {where} {problem}")
        return True

    def _find_problem(self, lookup, response):
        site, since = self._site, lookup.sent_at - PROPAGATION_S
        tag, service, datacenter = _parse(lookup.name, lookup.node)
        selections = [tag]
        if isinstance(lookup.request, Query):
            if response.code not in ("NOERROR", "NXDOMAIN"):
                return f"got {response.code}"
            ports = set(response.values)
            if not tag and service in site.policies:
                selections = _selected_tags(site.policies[service], since)
        elif response.status == 200:
            ports = {entry["Service"]["Port"] for entry in response.json}
        else:
            return f"got {response}"
        if stopped := [port for port in ports if site.by_port[port].stopped_at < since]:
            return f"returned {site.by_port[stopped[0]].id}, which had stopped"
        healthy = [
            one
            for one in site.instances
            if (one.service, one.node.datacenter) == (service, datacenter)
            if one.serves_since < since
        ]
        omitted = min(
            (
                [one.id for one in healthy if tag in (None, one.tag) and one.port not in ports]
                for tag in selections
            ),
            key=len,
        )
        return f"omitted {', '.join(omitted)}" if omitted else ""


def _parse(name, node):
    """Return the tag or None, the service and the datacenter of a name that `node` looks up."""
    front, _, datacenter = name.partition(".service")
    tag, _, service = front.rpartition(".")
    return tag or None, service, datacenter.lstrip(".") or node.datacenter


def _selected_tags(policies, since):
    """Return the tags that the policies in effect since a time select. A response has one tag."""
    selected = []
    for set_at, tags in reversed(policies):
        selected += tags
        if set_at < since:
            break
    return selected
