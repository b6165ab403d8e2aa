"""Short outages of a rack's uplink, in a simulated pool."""

from itertools import product

import pytest

from tests.faults.firewalls import FirewalledPool


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


def block(pool, sources, targets):
    for source, target in product(sources, targets):
        pool.network.block(source.address, target.address)


@pytest.mark.parametrize(
    ("size", "blocked", "duration_s", "count"),
    [
        (12, "incoming", 3, 1),
        (12, "outgoing", 3, 1),
        slow(30, "both", 30, 1),
        slow(70, "both", 6, 1),
        slow(70, "both", 2, 3),
        slow(70, "incoming", 3, 1),
    ],
)
def test_hosts_that_stay_connected_never_omit_each_other(size, blocked, duration_s, count):
    pool = FirewalledPool(servers=3, clients=size - 3)
    rack, rest = pool.clients[: size // 4], pool.clients[size // 4 :] + pool.servers
    inside = {host.name for host in rack}
    for _ in range(count):
        if blocked != "outgoing":
            block(pool, rest, rack)
        if blocked != "incoming":
            block(pool, rack, rest)
        pool.run_for(duration_s)
        assert all(pool.omitted[host] for host in rest)
        failed_before = set(pool.wrongly_failed)
        pool.network.heal()
        pool.run_for(2)
    assert pool.run_until(lambda: not any(pool.omitted.values()), limit_s=15)
    assert [(a, b) for a, b in pool.wrongly_omitted if (a in inside) == (b in inside)] == []
    assert pool.wrongly_failed == failed_before
