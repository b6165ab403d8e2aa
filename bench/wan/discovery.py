"""The parts of `latency.py` that also run on Consul: overlapping lookups, traffic and failover."""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from bench.lib.two_datacenters import Agent, TwoDataCenters, until

PAIRS = 12
INSTANCES, CHANGES, LOOKUPS = 300, 40, 5
CHANGE_BYTES_MAX = 1000
FAILOVER_S_MAX = 60.0
OUTAGE_S = 15.0
"""How long the link stays down after the failover, so that the connections across it close."""


def register_external(agent: Agent, service: str, number: int) -> str:
    """Register an instance on a node without an agent, and return its address."""
    address = f"10.9.{number // 250}.{1 + number % 250}"
    instance = {"Service": service, "Port": 8080, "Tags": ["production", "v1"]}
    node = {"Node": f"{service}-host-{number:04}", "Address": address, "Service": instance}
    agent.http("/v1/catalog/register", "PUT", node)
    return address


def look_up_s(agent: Agent, service: str) -> float:
    response = agent.dig(f"{service}.service.dc2.consul")
    assert response.addresses, response
    return response.took_s


def measure_overlap(dcs: TwoDataCenters) -> dict[str, Any]:
    """Time a first lookup that starts while another one is in flight."""
    local, remote = dcs.dcs
    names = [f"pair{number}" for number in range(2 * PAIRS)]
    round_trips = []
    with ThreadPoolExecutor(PAIRS) as workers:
        list(workers.map(partial(register_external, remote.servers[0], number=0), names))
        time.sleep(1.0)
        for first, second in zip(names[::2], names[1::2], strict=True):
            earlier = workers.submit(look_up_s, local.clients[0], first)
            time.sleep(dcs.rtt_s / 8)
            round_trips.append(look_up_s(local.clients[0], second) / dcs.rtt_s)
            earlier.result()
            time.sleep(0.2)
    median = statistics.median(round_trips)
    return {"second_lookup_in_round_trips": round(median, 2), "is_good": median <= 1.2}


def measure_traffic(dcs: TwoDataCenters) -> dict[str, Any]:
    """Count the link's bytes for changes and lookups of a large service.

    Gossip, pings and this program's own registrations cross the link too. The bytes for the same
    change to an unwatched service are therefore subtracted.
    """
    local, remote = dcs.dcs
    register = partial(register_external, remote.servers[0], "large")
    with ThreadPoolExecutor(16) as workers:
        list(workers.map(register, range(INSTANCES)))

    def bytes_during_change(service: str, number: int) -> int:
        before = dcs.link_bytes()
        register_external(remote.servers[0], service, number)
        time.sleep(0.1 + dcs.rtt_s)
        return dcs.link_bytes() - before

    def bytes_per_change(agents: list[Agent], first_number: int) -> int:
        for agent in agents:
            look_up_s(agent, "large")
        time.sleep(1.0)
        extra_bytes = [
            bytes_during_change("large", number) - bytes_during_change("other", number)
            for number in range(first_number, first_number + CHANGES)
        ]
        return sum(extra_bytes) // CHANGES

    with_one = bytes_per_change(local.clients[:1], INSTANCES)
    with_all = bytes_per_change(local.agents, INSTANCES + CHANGES)
    before = dcs.link_bytes()
    for _ in range(LOOKUPS):
        look_up_s(local.clients[0], "large")
    return {
        "bytes_per_change": {"1 agent": with_one, f"{len(local.agents)} agents": with_all},
        "bytes_per_repeated_lookup": (dcs.link_bytes() - before) // LOOKUPS,
        "is_good": max(with_one, with_all / len(local.servers)) < CHANGE_BYTES_MAX,
    }


def measure_silence(dcs: TwoDataCenters) -> dict[str, Any]:
    """Cut the link, and time the failover from dc2 to dc3, and the return after the repair.

    None means that it did not happen.
    """
    local, remote = dcs.dcs
    client, names = local.clients[0], {"prepared_query_s": "shop.query.consul"}
    service = {"Service": "shop", "Failover": {"Datacenters": ["dc2", "dc3"]}}
    client.http("/v1/query", "POST", {"Name": "shop", "Service": service})
    if "svcmesh" in client.http("/v1/agent/self")["Member"]["Tags"]:
        failover = ["shop.service.dc2", "shop.service.dc3"]
        client.http("/v1/routing/shop", "PUT", {"Failover": failover})
        names["routing_policy_s"] = "shop.service.consul"

    def returns(name: str, address: str) -> bool:
        return client.dig(name, timeout_s=1.0).addresses == (address,)

    def switch_s(address: str, name: str) -> float | None:
        with suppress(TimeoutError):
            return round(until(partial(returns, name, address), FAILOVER_S_MAX, name, 0.05), 1)
        return None

    with dcs.third_datacenter() as third, ThreadPoolExecutor() as workers:
        usual = register_external(remote.servers[0], "shop", 2)
        spare = register_external(third, "shop", 3)
        for name in names.values():
            until(partial(returns, name, usual), 10.0, f"{name} returns dc2")
        time.sleep(2.0)
        dcs.cut()
        took_s = dict(
            zip(names, workers.map(partial(switch_s, spare), names.values()), strict=True)
        )
        time.sleep(OUTAGE_S)
        dcs.restore_link()
        return_s = dict(
            zip(names, workers.map(partial(switch_s, usual), names.values()), strict=True)
        )
    is_fast = all(one is not None and one <= 4 for one in took_s.values())
    return {**took_s, "return": return_s, "is_good": is_fast and None not in return_s.values()}
