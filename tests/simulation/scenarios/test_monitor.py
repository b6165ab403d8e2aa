"""`/v1/agent/monitor` streams the log only while its token may read it."""

import pytest

pytestmark = pytest.mark.slow

MONITOR = "agent/monitor?loglevel=debug"


def reader_token(server, **fields):
    server.put("acl/policy", {"Name": "logs", "Rules": 'agent_prefix "" { policy = "read" }'})
    return server.put("acl/token", {"Policies": [{"Name": "logs"}]} | fields)


@pytest.mark.parametrize("name", ["s1", "c1"])
@pytest.mark.parametrize(("method", "body"), [("DELETE", None), ("PUT", {"Policies": []})])
def test_stream_ends_when_its_token_is_revoked(cluster, name, method, body):
    s1, _ = cluster.start("s1 c1", secure=True)
    agent, token = cluster[name], reader_token(s1)
    stream = agent.begin("GET", MONITOR, token=token["SecretID"])
    cluster.advance(1)
    agent.get("catalog/service/before")
    assert s1.http(method, f"acl/token/{token['AccessorID']}", body).status == 200
    cluster.advance(1)
    agent.get("catalog/service/afterward")
    cluster.advance(1)
    assert stream.is_done()
    text = stream.wait().text
    assert ("service/before" in text, "service/afterward" in text) == (True, False)


@pytest.mark.parametrize("fields", [{}, {"SecretID": "0" * 7 + "1-0000-0000-0000-" + "0" * 12}])
def test_stream_continues_without_servers_and_does_not_feed_itself(cluster, fields):
    """The second secret is guessable, so the client agent has no replica of that token."""
    s1, c1 = cluster.start("s1 c1", secure=True)
    stream = c1.begin("GET", MONITOR, token=reader_token(s1, **fields)["SecretID"])
    cluster.advance(1)
    s1.kill()
    cluster.advance(120)
    c1.http("GET", "catalog/service/outage")
    cluster.advance(15)
    c1.stop()
    text = stream.wait().text
    assert "service/outage" in text
    assert len(text.splitlines()) < 500
