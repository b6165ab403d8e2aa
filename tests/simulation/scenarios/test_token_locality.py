"""acl.md: global tokens are deleted everywhere, and local ones stay in their datacenter."""

from uuid import uuid4

import pytest

from svcmesh.net.rpc import RpcPool
from svcmesh.net.rpc.token_context import TOKEN
from tests.simulation.cli_runner import run_cli
from tests.simulation.scenarios.acl_tokens import create_token, log_in, statuses

pytestmark = pytest.mark.slow


def test_logout_in_a_secondary_deletes_the_token_in_the_datacenter_that_owns_it(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", secure=True)

    for token in log_in(s1, "global"), log_in(t1, "local"):
        cluster.advance(5)
        assert d1.http("POST", "acl/logout", token=token["SecretID"]).status == 200
        assert statuses(token, s1, t1, d1) == {403}


@pytest.fixture
def arrived(monkeypatch):
    """The tokens of all calls that were sent to dc2 from another datacenter."""
    tokens, call = set(), RpcPool.call

    def record(pool, *args, **options):
        if options.get("datacenter") == "dc2":
            tokens.add(TOKEN.get())
        return call(pool, *args, **options)

    monkeypatch.setattr(RpcPool, "call", record)
    return tokens


def test_local_token_is_anonymous_in_another_datacenter(cluster, arrived):
    s1, c1, t1 = cluster.start("s1 c1 t1", secure=True)
    t1.register("web", 80)
    local, shared = (create_token(s1, Local=is_local)["SecretID"] for is_local in (True, False))
    c1.put("agent/token/default", {"Token": local})
    c1.post("query", {"Name": "web", "Service": {"Service": "web", "Failover": {"NearestN": 1}}})
    cluster.advance(10)

    assert c1.dns("web.service.dc2") == c1.dns("web.query") == ("NOERROR", [80])
    for agent in s1, c1:
        assert agent.http("GET", "health/service/web?dc=dc2", token=local).json
        assert agent.http("GET", "query/web/execute", token=local).json["Nodes"]
        assert "anonymous token lacks" in agent.http("PUT", "kv/a?dc=dc2", token=local).text
        assert agent.http("PUT", "kv/a?dc=dc2", token=shared).status == 200
        assert agent.http("GET", "health/service/web?dc=dc2", token=str(uuid4())).status == 403
    assert shared in arrived
    assert local not in arrived


def test_server_that_restarts_without_a_quorum_still_knows_local_tokens(cluster, arrived):
    s1, s2, s3, t1 = cluster.start("s1 s2 s3 t1", secure=True)
    local = create_token(s1, Local=True)["SecretID"]
    remote = create_token(t1, Local=True)["SecretID"]
    cluster.advance(3)
    for server in s1, s2, s3:
        server.kill()
    s1.start()
    cluster.advance(30)

    assert s1.http("GET", "health/service/consul?dc=dc2", token=local).json
    assert s1.http("PUT", "kv/a?dc=dc2", token=remote).status == 200
    assert local not in arrived


def test_deleting_an_auth_method_in_a_secondary_keeps_the_tokens_of_the_primarys_method(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True)
    replicated, local = log_in(s1, "global"), log_in(t1, "local")
    cluster.advance(2)
    s1.kill()

    t1.delete("acl/auth-method/people")
    assert (statuses(replicated, t1), statuses(local, t1)) == ({200}, {403})

    s1.start()
    path = f"acl/token/{replicated['AccessorID']}"
    cluster.wait_until(lambda: t1.get(path).get("AuthMethod"), within_s=90)
    s1.delete("acl/auth-method/people")
    cluster.wait_until(lambda: statuses(replicated, s1, t1) == {403}, within_s=5)


def test_only_server_without_its_agent_token_is_not_told_to_join_again(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    for node, may_lack_servers in (s1, False), (c1, True):
        node.put("agent/token/agent", {"Token": "deleted"})
        text = node.http("GET", "agent/doctor").text
        assert "set-agent-token agent" in text
        assert "join again" not in text
        assert ("Replace a deleted agent token" in text) == may_lack_servers


@pytest.mark.parametrize("name", ["c1", "s2"])
def test_first_advice_for_a_deleted_agent_token_repairs_the_host_without_a_restart(cluster, name):
    nodes = {node.name: node for node in cluster.start("s1 s2 s3 c1", secure=True)}
    server, host = nodes["s1"], nodes[name]

    def set_new_token():
        identity = {"NodeName": name, "Datacenter": "dc1"}
        token = server.put("acl/token", {"NodeIdentities": [identity], "Local": True})
        host.put("agent/token/agent", {"Token": token["SecretID"]})
        return token

    def advice():
        return " ".join(one["Advice"] for one in host.get("agent/doctor")["Details"])

    server.delete(f"acl/token/{set_new_token()['AccessorID']}")
    cluster.wait_until(lambda: "set-agent-token" in advice(), within_s=90)
    text = advice()
    assert text.index("token create") < text.index("set-agent-token") < text.index("continue with")
    for phrase in "create -local", "-policy-name":
        assert phrase in text
    assert "Stop the agent" not in text

    set_new_token()
    cluster.wait_until(lambda: not advice(), within_s=90)
    host.restart()
    cluster.advance(30)
    assert not advice()


def test_doctor_gives_the_remedy_once_on_a_client_that_restarts_with_a_deleted_token(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    token = s1.http("GET", "acl/token/self", token=c1.settings["acl"]["tokens"]["agent"]).json
    s1.delete(f"acl/token/{token['AccessorID']}")
    c1.restart()

    cluster.wait_until(lambda: "its agent token does not exist" in str(c1.doctor()), within_s=90)
    output = run_cli(c1, "doctor").output
    assert "cannot obtain a certificate" in output
    assert " ".join(output.split()).count("(1) Stop the agent.") == 1
