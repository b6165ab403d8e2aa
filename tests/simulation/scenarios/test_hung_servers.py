"""server-requests.md: servers that keep running, but do not respond to everything."""

import pytest

from tests.simulation.cluster import RPC
from tests.simulation.kernel.network import Connections


def errors_while_hung(cluster, hung, server, client):
    """Pause a server, send requests for three seconds, and return the failed reads and writes."""
    client.put("kv/color", "green")
    for _ in cluster.during(2, every_s=0.1):
        client.http("GET", "kv/color?stale")  # This connects the client to every server.
    hung.pause()
    reads, writes = [], []
    for _ in cluster.during(3, every_s=0.1):
        reads += [node.begin("GET", "kv/color") for node in (server, client)]
        writes += [node.begin("PUT", f"kv/{node}", 1) for node in (server, client)]
    return [
        [response for request in requests if (response := request.wait()).status != 200]
        for requests in (reads, writes)
    ]


@pytest.mark.slow
def test_hung_follower_fails_no_request(cluster):
    _, s2, s3, c1 = cluster.start("s1 s2 s3 c1", secure=True)

    assert errors_while_hung(cluster, s2, s3, c1) == [[], []]


@pytest.mark.slow
def test_hung_leader_fails_only_the_first_writes(cluster):
    s1, s2, _, c1 = cluster.start("s1 s2 s3 c1", secure=True)

    reads, writes = errors_while_hung(cluster, s1, s2, c1)

    assert reads == []
    assert 0 < len(writes) <= 12
    assert all("may have happened" in response.text for response in writes)
    assert c1.put("kv/color", "blue")


@pytest.mark.slow
def test_catalog_writes_are_read_back_from_another_server_even_if_one_hangs(cluster):
    writer, reader, hung = cluster.start("s1 s2 s3")

    for number in range(6):
        if number == 3:
            hung.pause()
        # The record is larger than a datagram, so the broadcast only announces it.
        name = f"db{number}"
        service = {"Service": name, "Tags": [f"{tag:080}" for tag in range(20)]}
        writer.put("catalog/register", {"Node": name, "Address": "192.0.2.1", "Service": service})
        assert reader.get(f"catalog/service/{name}")
        created = writer.post("query", {"Name": name, "Service": {"Service": name}})
        assert reader.get(f"query/{created['ID']}")
        writer.put("catalog/deregister", {"Node": name})
        assert reader.get(f"catalog/service/{name}") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    [
        "kv/color",
        "kv/color?stale",
        "kv/?keys",
        "session/list",
        "acl/tokens",
        "config/service-defaults",
        "connect/intentions",
        "operator/raft/configuration",
    ],
)
def test_read_without_an_index_ends_although_the_only_server_hangs(cluster, path):
    s1, c1 = cluster.start("s1 c1", secure=True)
    c1.put("kv/color", "green")

    cluster.cut(s1, c1, RPC)

    assert c1.begin("GET", path).wait(25).status == 500


@pytest.mark.slow
@pytest.mark.parametrize("blocked_s", [14, 27, 55, 110])
def test_requests_succeed_soon_after_the_rpc_port_is_unblocked(cluster, blocked_s):
    # TCP has just retransmitted at each of these times, and would wait as long again.
    s1, c1 = cluster.start("s1 c1")
    c1.put("kv/color", "green")
    cluster.cut(s1, c1, RPC)
    c1.begin("GET", "kv/color")
    cluster.advance(blocked_s)

    cluster.heal()
    cluster.advance(5)

    assert c1.put("kv/color", "blue")


def test_blocking_query_outlasts_the_timeouts_of_reads_and_connections(cluster):
    s1, c1 = cluster.start("s1 c1")
    s1.put("kv/color", 1)
    request = c1.begin("GET", f"kv/color?raw&index={c1.http('GET', 'kv/color').index}")
    cluster.advance(45)

    s1.put("kv/color", 2)

    assert request.wait(1).json == 2


@pytest.mark.parametrize(
    ("method", "path"), [("PUT", "kv/color"), ("PUT", "session/create"), ("GET", "kv/color")]
)
def test_follower_that_hears_its_leader_but_cannot_connect_gives_up(cluster, method, path):
    leader, follower, _ = cluster.start("s1 s2 s3")
    cluster.elect(leader)
    follower.kill()
    cluster.drop(follower, leader, Connections(RPC))
    follower.start()
    cluster.advance(5)
    request = follower.begin(method, path, {"Name": "old"} if method == "PUT" else None)
    cluster.wait_until(request.is_done, within_s=8)
    assert request.wait().status == 500
    leader.put("kv/color", "new")
    cluster.heal()
    cluster.advance(10)
    assert (follower.get("kv/color?raw"), follower.get("session/list")) == ("new", [])
