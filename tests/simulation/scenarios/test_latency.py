"""No ordinary request waits for a timer. Simulated agents spend time only on the network."""

import pytest

SERVICE = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}
EXTERNAL = {"Node": "ext", "Address": "192.0.2.1", "Service": {"Service": "db"}}
DEFAULTS = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
WATCHED_WRITES = [
    ("kv/a", "kv/a", b"1"),
    ("kv/a?stale", "kv/a", b"2"),
    ("session/list", "session/create", None),
    ("health/service/web", "agent/service/register", SERVICE),
    ("health/service/web?merge-central-config", "agent/check/fail/service:web", None),
    ("catalog/service/db", "catalog/register", EXTERNAL),
    ("config/service-defaults", "config", DEFAULTS),
]


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True])
def test_write_returns_and_wakes_watchers_on_every_agent_within_milliseconds(cluster, secure):
    *watchers, writer = cluster.start("s1 s2 s3 c1 c2", secure=secure, connect={"enabled": True})
    watchers[-1].get("connect/ca/roots")
    cluster.advance(5)
    for read, write, body in WATCHED_WRITES:
        path = read + ("&" if "?" in read else "?")
        queries = [
            one.begin("GET", f"{path}index={one.http('GET', read).index}") for one in watchers
        ]
        cluster.advance(0.33)
        assert not any(query.is_done() for query in queries), read
        began_at = cluster.now
        writer.put(write, body)
        assert {query.wait().status for query in queries} == {200}
        assert cluster.now - began_at < 0.008, read
