"""docs/operate/cluster-operations.md: how many servers an agent joins through."""

import re

import pytest


def contacted(cluster, node):
    """Start an agent, and return the number of addresses with which its first join succeeded."""
    first_line = len(cluster.log.lines)
    node.start()
    cluster.advance(3)
    return int(re.search(r"contacted=(\d+)", "\n".join(cluster.log.lines[first_line:]))[1])


@pytest.mark.slow
def test_only_a_client_stops_at_the_first_server_and_only_if_it_has_a_leader(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3")
    assert contacted(cluster, *cluster.add("c1")) == 1
    assert contacted(cluster, *cluster.add("s4", retry_join=[s1.ip, s2.ip, s3.ip])) == 3

    s3.kill()
    cluster["s4"].kill()
    cluster.isolate(s1, among=[s2])
    cluster.advance(10)
    assert contacted(cluster, *cluster.add("c2", retry_join=[s1.ip, s2.ip])) == 2


def test_retry_max_ends_a_reloaded_agent_only_if_it_has_never_joined(cluster):
    s1, c1 = cluster.start("s1 c1", retry_interval="2s", retry_max=3)
    [c2] = cluster.add("c2", retry_join=["10.1.9.9"])
    c2.start()
    for node in (c1, c2):
        node.settings |= {"retry_join": ["10.1.9.9"], "retry_interval": "1s", "retry_max": 2}
        node.reload()

    assert c2.wait_for_exit() == 1
    cluster.advance(15)
    assert s1.members() == ["c1", "s1"]


@pytest.mark.slow
def test_retry_max_does_not_stop_a_member_whose_first_join_address_comes_from_a_reload(cluster):
    [s1] = cluster.start("s1")
    [c1] = cluster.add("c1", retry_join=[])
    c1.start()
    c1.put(f"agent/join/{s1.ip}")

    c1.settings |= {"retry_join": ["10.1.9.9"], "retry_interval": "1s", "retry_max": 2}
    c1.reload()

    cluster.advance(60)
    assert s1.members() == ["c1", "s1"]


def test_join_failure_ends_when_others_join_an_agent_that_has_reached_retry_max(cluster):
    s1, s2 = cluster.add("s1 s2", retry_interval="1s", retry_max=2)
    s1.start()
    cluster.wait_until(lambda: "giving up" in "".join(cluster.log.lines))

    s2.start()
    cluster.wait_until(lambda: s1.doctor() == s2.doctor(), within_s=30)
    assert "retry_join" not in str(s1.get("agent/doctor"))
