"""docs/cluster-operations.md: how many servers an agent joins through."""

import re


def contacted(cluster, node):
    """Start an agent, and return the number of addresses with which its first join succeeded."""
    first_line = len(cluster.log.lines)
    node.start()
    cluster.advance(3)
    return int(re.search(r"contacted=(\d+)", "\n".join(cluster.log.lines[first_line:]))[1])


def test_only_a_client_stops_at_the_first_server_and_only_if_it_has_a_leader(cluster):
    s1, s2, s3 = cluster.start("s1 s2 s3")
    assert contacted(cluster, *cluster.add("c1")) == 1
    assert contacted(cluster, *cluster.add("s4", retry_join=[s1.ip, s2.ip, s3.ip])) == 3

    s3.kill()
    cluster["s4"].kill()
    cluster.isolate(s1, among=[s2])
    cluster.advance(10)
    assert contacted(cluster, *cluster.add("c2", retry_join=[s1.ip, s2.ip])) == 2
