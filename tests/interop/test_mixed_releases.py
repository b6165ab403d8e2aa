"""Agents of this code and of the oldest and newest supported releases work in both directions."""

import base64
import json
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import pytest
from dnslib import DNSRecord

from tests.interop.processes import PATIENCE_S, Svcmesh, fetch, killed_on_exit, running, wait_until
from tests.interop.releases import RELEASE_1_0_0, SUPPORTED_RELEASES, earlier_release

pytestmark = pytest.mark.interop

ROOT = "5d1c7e9a-3b42-4f86-a0d7-9c2e6b41f358"
SETTINGS = (
    'encrypt = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=" connect { enabled = true } '
    'acl { enabled = true, default_policy = "deny", '
    f'tokens {{ initial_management = "{ROOT}", agent = "{ROOT}" }} }}'
)
RULES = """
key_prefix "app/" { policy = "write" }
session_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
service "web" { policy = "write" }
"""
LEADER = "127.0.48.1"


@pytest.fixture(params=SUPPORTED_RELEASES)
def old(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """The source tree of an earlier release."""
    return earlier_release(request.param, tmp_path)


def make_forwarded_requests(agent: Svcmesh, other: Svcmesh) -> None:
    """Make requests that `agent` forwards, with a token that `other` has just created."""

    def put(path: str, body: object = None, token: str = ROOT, at: Svcmesh = agent):
        return at.http(f"/v1/{path}", method="PUT", body=body, token=token)

    def get(path: str, token: str = ROOT):
        return agent.http(f"/v1/{path}", token=token)

    put("acl/policy", {"Name": agent.name, "Rules": RULES})
    token = put("acl/token", {"Policies": [{"Name": agent.name}]}, at=other)["SecretID"]
    wait_until(lambda: put("kv/app/k", agent.name, token), what=f"a write through {agent.name}")
    put("kv/private", 1)
    assert base64.b64decode(get("kv/app/k", token)[0]["Value"]).decode() == f'"{agent.name}"'
    assert get("kv/?keys", token) == ["app/k"]
    for denied in (lambda: put("kv/private", 2, token), lambda: get("snapshot", token)):
        with pytest.raises(urllib.error.HTTPError, match="403"):
            denied()

    wait_until(lambda: put("session/create", token=token), what=f"a session on {agent.name}")
    session = put("session/create", {"TTL": "600s"}, token)["ID"]
    assert put(f"session/renew/{session}", token=token)[0]["ID"] == session
    assert "CERTIFICATE" in get("agent/connect/ca/leaf/web", token)["CertPEM"]
    assert "app/k" in str(get("agent/find?text=app", token))
    assert len(get("operator/raft/configuration")["Servers"]) == 2
    assert len(get("operator/autopilot/state")["Servers"]) == 2
    assert get("catalog/datacenters") == ["dc1"]
    assert any(keyring["WAN"] for keyring in get("operator/keyring"))
    assert fetch(f"http://{agent.address}:8500/v1/snapshot?token={ROOT}").startswith(b"\x1f\x8b")

    def has_sent_command() -> bool:
        put(f"node/maintenance/{other.name}?enable=false")
        return True

    wait_until(has_sent_command, what=f"a command from {agent.name} to {other.name}")


def check_lookups_during_the_first_sync(client: Svcmesh, server: Svcmesh) -> None:
    """Restart `client` with a sync that cannot finish, so that only `server` can answer."""

    def put(agent: Svcmesh, path: str, **body: object):
        return agent.http(f"/v1/{path}", method="PUT", body=body, token=ROOT)

    def get(path: str, token: str = ROOT):
        return client.http(f"/v1/{path}", token=token)

    def web_nodes_and_index(index: int = 0) -> tuple[set[str], int]:
        url = f"http://{client.address}:8500/v1/health/service/web?index={index}&token={ROOT}"
        with urllib.request.urlopen(url, timeout=PATIENCE_S) as response:
            nodes = {one["Node"]["Node"] for one in json.load(response)}
            return nodes, int(response.headers["X-Consul-Index"])

    only_web = put(server, "acl/token", Policies=[{"Name": client.name}])["SecretID"]
    for agent, name in (server, "web"), (server, "db"), (client, "web"):
        put(agent, "agent/service/register", Name=name, Port=80)
    _, former_index = web_nodes_and_index()
    client.kill()
    (stall := client.folder / client.name / "stall").touch()
    client.begin()

    wait_until(lambda: web_nodes_and_index()[0] == {server.name, client.name}, what=client.output)
    assert sorted(get("catalog/services")) == ["consul", "db", "web"]
    assert sorted(get("catalog/services", only_web)) == ["web"]
    assert get("catalog/service/db", only_web) == get("health/service/web", token="") == []
    put(client, "agent/service/deregister/web")
    nodes, early_index = web_nodes_and_index()
    assert (nodes, early_index >= former_index) == ({server.name}, True)
    with pytest.raises(urllib.error.HTTPError, match="503"):
        get("status/ready")

    stall.unlink()
    nodes, local_index = web_nodes_and_index(early_index)
    assert (nodes, local_index > early_index) == ({server.name}, True)


def wait_for_two_servers(agents: list[Svcmesh]) -> None:
    for agent in agents:
        wait_until(
            lambda agent=agent: (
                len(agent.http("/v1/operator/raft/configuration", token=ROOT)["Servers"]) == 2
            ),
            what=agent.output,
        )


@pytest.mark.parametrize("is_leader_old", [True, False])
def test_old_and_new_agents_forward_to_each_other(
    tmp_path: Path, old: Path, is_leader_old: bool
) -> None:
    def start(name: str, number: int, is_old: bool, *flags: str) -> Svcmesh:
        common = ("-hcl", SETTINGS, "-retry-join", LEADER, "-retry-interval", "1s")
        code = {"tree": old} if is_old else {"program": "tests.interop.stalled_sync"}
        return Svcmesh(name, f"127.0.48.{number}", tmp_path, *common, *flags, **code)

    # The second server stays a non-voter, so that the leader cannot change.
    never_promoted = ("-hcl", 'autopilot { server_stabilization_time = "24h" }')
    leader_flags = ("-server", "-bootstrap-expect", "1", *never_promoted)
    # The old release creates the cluster, whose version would otherwise be too high for it.
    agents = [
        start("leader", 1, True, *leader_flags),
        start("old-client", 2, True),
        start("new-client", 3, False),
        start("follower", 4, not is_leader_old, "-server"),
    ]
    with ExitStack() as stack:
        stack.enter_context(killed_on_exit(*agents))
        wait_for_two_servers(agents)
        if not is_leader_old:
            agents[0].terminate()
            agents[0] = start("leader", 1, False, *leader_flags)
            stack.enter_context(killed_on_exit(agents[0]))
            wait_for_two_servers(agents)
        for agent, other in zip(agents, [*agents[1:], agents[0]], strict=True):
            make_forwarded_requests(agent, other)
        assert agents[0].http("/v1/status/leader") == f"{LEADER}:8300"
        if is_leader_old:
            leader, _, new_client, new_server = agents
            new_server.kill()
            check_lookups_during_the_first_sync(new_client, leader)
        for agent in agents:
            assert "Traceback" not in agent.output()


@pytest.mark.parametrize("is_server_old", [True, False])
def test_old_and_new_agents_share_instances_and_a_new_one_is_the_youngest(
    tmp_path: Path, old: Path, is_server_old: bool
) -> None:
    flags = ("-server", "-bootstrap-expect=1")
    server = Svcmesh("s1", LEADER, tmp_path, *flags, tree=old if is_server_old else None)
    join = (f"-retry-join={LEADER}", "-retry-interval=1s")
    clients = [
        Svcmesh("old", "127.0.48.2", tmp_path, *join, tree=old),
        Svcmesh("new", "127.0.48.3", tmp_path, *join),
    ]

    def instances(agent: Svcmesh) -> dict[str, int]:
        listed = agent.http("/v1/catalog/service/web?consistent")
        return {one["Node"]: one["CreateIndex"] for one in listed}

    with running(server, *clients):
        for client in clients:
            wait_until(lambda at=client: len(at.http("/v1/catalog/nodes")) == 3, what=client.output)
            client.wait_until_synced()
            client.register(Name="web", Port=80)
            external = {"Node": f"via-{client.name}", "Address": "192.0.2.1"}
            client.http("/v1/catalog/register", method="PUT", body=external)
            wait_until(lambda at=client: at.name in instances(server), what=server.output)
            assert server.http(f"/v1/catalog/node/via-{client.name}")
            client.http("/v1/catalog/deregister", method="PUT", body=external)
        for client in clients:
            wait_until(lambda at=client: len(instances(at)) == 2, what=client.output)
            assert instances(client) == {"old": 2, "new": 3}
        for agent in (server, *clients):
            assert "Traceback" not in agent.output()


def test_old_and_new_agents_tell_each_others_planned_removals_from_failures(
    tmp_path: Path, old: Path
) -> None:
    flags = ("-server", "-bootstrap-expect=2", f"-retry-join={LEADER}", "-retry-interval=1s")
    agents = [
        Svcmesh("old", LEADER, tmp_path, *flags, tree=old),
        Svcmesh("new", "127.0.48.2", tmp_path, *flags),
    ]
    remove, fail = "service/deregister/{}", "check/fail/service:{}"
    cases = {
        "stopped": ([remove], "withdrawn"),
        "drained": (["service/maintenance/{}?enable=true", fail, remove], "withdrawn"),
        "failed": ([fail, remove], "outage"),
        "crashed": ([f"{remove}?failed=killed"], "outage"),
    }
    services = {f"{one.name}-{case}": (one, *cases[case]) for one in agents for case in cases}
    expected = {name: state for name, (_, _, state) in services.items()}

    def look_up(agent: Svcmesh) -> list[object]:
        questions = (DNSRecord.question(f"{name}.service.consul") for name in services)
        return [DNSRecord.parse(one.send(agent.address, 8600, timeout=10)).rr for one in questions]

    def states(agent: Svcmesh) -> dict[str, str]:
        look_up(agent)
        details = agent.http("/v1/agent/doctor")["Details"]
        return {one["Name"]: one["Severity"] for one in details if one["Name"] in services}

    with running(*agents):
        wait_for_two_servers(agents)
        for name, (host, _, _) in services.items():
            host.register(Name=name, Port=80, Check={"TTL": "1h", "Status": "passing"})
        wait_until(lambda: all(all(look_up(one)) for one in agents), what="all instances")
        for name, (host, steps, _) in services.items():
            for step in steps:
                host.http(f"/v1/agent/{step.format(name)}", method="PUT")
        for agent in agents:
            wait_until(
                lambda a=agent: states(a) == expected,
                what=lambda a=agent: str(states(a)),
                every_s=1,
            )
            wait_until(lambda a=agent: a.http("/v1/agent/consistency")["Agrees"], what="agreement")
        assert "_service_crash" not in str(agents[1].http("/v1/agent/history"))


def test_old_and_new_datacenters_write_to_each_other(tmp_path: Path, old: Path) -> None:
    def start(name: str, number: int, tree: Path | None, *flags: str) -> Svcmesh:
        retry = ("-retry-interval=1s", "-retry-interval-wan=1s")
        return Svcmesh(name, f"127.0.48.{number}", tmp_path, *retry, *flags, tree=tree)

    server = ("-server", "-bootstrap-expect=1")
    in_dc1 = [start("s1", 1, old, *server), start("c1", 2, None, f"-retry-join={LEADER}")]
    in_dc2 = [
        start("s2", 3, None, "-datacenter=dc2", *server, f"-retry-join-wan={LEADER}"),
        start("c2", 4, old, "-datacenter=dc2", "-retry-join=127.0.48.3"),
    ]

    def write_and_read(agent: Svcmesh, datacenter: str) -> None:
        path = f"/v1/kv/{agent.name}?dc={datacenter}"
        wait_until(lambda: agent.http(path, method="PUT", body=7), what=agent.output)
        assert agent.http(f"{path}&raw") == 7
        name = DNSRecord.question(f"consul.service.{datacenter}.consul")
        wait_until(
            lambda: DNSRecord.parse(name.send(agent.address, 8600, timeout=10)).rr,
            what=f"{agent.name} resolves a name in {datacenter}",
        )

    with running(*in_dc1, *in_dc2):
        for agents, datacenter in ((in_dc1, "dc2"), (in_dc2, "dc1")):
            for agent in agents:
                write_and_read(agent, datacenter)
                assert len(agent.http("/v1/agent/datacenters")) == 2


@pytest.mark.parametrize("is_server_old", [True, False])
def test_remote_name_empties_and_recovers_through_an_agent_of_another_release(
    tmp_path: Path, old: Path, is_server_old: bool
) -> None:
    server_tree, client_tree = (old, None) if is_server_old else (None, old)
    flags = ("-server", "-bootstrap-expect=1", "-retry-interval-wan=1s")
    s1 = Svcmesh("s1", LEADER, tmp_path, *flags, tree=server_tree)
    join = (f"-retry-join={LEADER}", "-retry-interval=1s")
    client = Svcmesh("c1", "127.0.48.2", tmp_path, *join, tree=client_tree)
    join_wan = ("-datacenter=dc2", f"-retry-join-wan={LEADER}")
    remote = Svcmesh("t1", "127.0.48.3", tmp_path, *flags, *join_wan, tree=client_tree)

    def counts() -> list[int]:
        names = ("db.service.dc2.consul", "db.service.consul")
        responses = (
            DNSRecord.question(one).send(client.address, 8600, timeout=10) for one in names
        )
        return [len(DNSRecord.parse(response).rr) for response in responses]

    with running(s1, client, remote):
        client.wait_until_synced()
        wait_until(lambda: len(client.http("/v1/catalog/datacenters")) == 2, what=client.output)
        client.http("/v1/routing/db", method="PUT", body={"NearestN": 1})
        for _ in range(2):
            remote.register(Name="db", Port=5432)
            wait_until(lambda: counts() == [1, 1], what=client.output)
            # Only servers of this code exchange these two changes as differences.
            remote.register(Name="db", ID="second", Address="10.0.0.2")
            wait_until(lambda: counts() == [2, 2], what=client.output)
            remote.http("/v1/agent/service/deregister/second", method="PUT")
            wait_until(lambda: counts() == [1, 1], what=client.output)
            remote.http("/v1/agent/service/deregister/db", method="PUT")
            wait_until(lambda: counts() == [0, 0], what=client.output)
        for agent in s1, client, remote:
            assert "Traceback" not in agent.output()


def test_log_and_doctor_name_members_that_are_too_old(tmp_path: Path) -> None:
    old = earlier_release(RELEASE_1_0_0, tmp_path)
    server = ("-server", "-bootstrap-expect=1")
    join = (f"-retry-join={LEADER}", "-retry-interval=1s")
    join_wan = ("-datacenter=dc2", f"-retry-join-wan={LEADER}", "-retry-interval-wan=1s")
    s1 = Svcmesh("s1", LEADER, tmp_path, *server)
    client = Svcmesh("c1", "127.0.48.2", tmp_path, *join)
    near = Svcmesh("near", "127.0.48.3", tmp_path, *join, tree=old)
    far = Svcmesh("far", "127.0.48.4", tmp_path, *server, *join_wan, tree=old)

    def problems() -> str:
        return str(client.http("/v1/agent/doctor")["Details"])

    with running(s1, client, near, far):
        for text in ("in this datacenter: near", "in dc2: far"):
            wait_until(lambda text=text: text in problems(), what=problems, every_s=1)
        for name in ("member near", "server far.dc2"):
            assert f"{name} runs svcmesh 1.0.0" in s1.output()
        with pytest.raises(urllib.error.HTTPError) as refused:
            client.http("/v1/kv/key?dc=dc2", method="PUT", body=1)
        assert refused.value.code == 500
        with pytest.raises(urllib.error.HTTPError, match="404"):
            far.http("/v1/kv/key")


def test_upgraded_client_keeps_two_old_clusters_apart(tmp_path: Path, old: Path) -> None:
    staging, production = (
        Svcmesh(name, f"127.0.48.{number}", tmp_path, "-server", "-bootstrap-expect=1", tree=old)
        for name, number in (("staging", 1), ("production", 2))
    )

    def start_client(server, tree):
        join = (f"-retry-join={server.address}", "-retry-interval=1s")
        return Svcmesh("c1", "127.0.48.3", tmp_path, *join, tree=tree)

    def wait_for_db(agent, server):
        def has_address():
            return agent.http("/v1/catalog/node/db")["Node"]["Address"] == server.address

        agent.wait_until_synced()
        wait_until(lambda: agent.http("/v1/catalog/node/db") and has_address(), what=agent.output)

    with running(staging, production):
        for server in production, staging:
            wait_until(lambda server=server: server.http("/v1/status/leader"), what=server.output)
            node = {"Node": "db", "Address": server.address}
            server.http("/v1/catalog/register", method="PUT", body=node)
        with running(start_client(staging, old)) as client:
            wait_for_db(client, staging)
            wait_until((tmp_path / "c1/cluster-id").exists, what="the selected cluster")
            client.interrupt()

        with running(start_client(production, None)) as client:
            wait_for_db(client, production)
            with pytest.raises(urllib.error.HTTPError) as refused:
                staging.http(f"/v1/agent/join/{client.address}", method="PUT")
            assert b"unrelated" in refused.value.read()
            client.interrupt()
        client.log.unlink()
        # The earlier release reads the files that name the cluster and the node IDs.
        with running(start_client(production, old)) as client:
            wait_for_db(client, production)
            assert "external records on disk: 1" in client.output()
            assert "[ERROR]" not in client.output()
            client.interrupt()
        assert sorted(production.statuses()) == ["c1", "production"]

        with running(start_client(production, None)) as client:
            wait_for_db(client, production)
            [path] = (tmp_path / "c1").glob("*.set-aside")
            command = ["catalog", "import", f"-http-addr={client.address}:8500", path]
            subprocess.run([sys.executable, "-m", "svcmesh_cli", *command], check=True)
            wait_for_db(production, staging)


@pytest.mark.parametrize("is_newcomer_old", [True, False])
def test_old_and_new_agents_converge_after_a_host_has_vanished(
    tmp_path: Path, old: Path, is_newcomer_old: bool
) -> None:
    page = "x" * 2000

    def start(name: str, number: int, is_old: bool) -> Svcmesh:
        flags = (f"-retry-join={LEADER}", "-retry-interval=1s")
        agent = Svcmesh(name, f"127.0.48.{number}", tmp_path, *flags, tree=old if is_old else None)
        stack.enter_context(killed_on_exit(agent))
        return agent

    def failing_outputs(agent: Svcmesh) -> list[str]:
        checks = agent.http("/v1/health/state/critical")
        return [check["Output"] for check in checks if check["CheckID"] == "c"]

    with ExitStack() as stack:
        agents = [start("old", 1, True), start("new", 2, False)]
        vanishing = start("vanishing", 3, False)
        for agent in agents:
            wait_until(lambda a=agent: len(a.http("/v1/catalog/nodes")) == 3, what=agent.output)
        vanishing.kill()
        for agent in agents:
            wait_until(lambda a=agent: a.http("/v1/health/state/critical"), what="the failure")
        agents.append(start("newcomer", 4, is_newcomer_old))
        wait_until(lambda: len(agents[2].http("/v1/catalog/nodes")) >= 3, what=agents[2].output)
        for agent in agents:
            agent.http("/v1/agent/check/register", method="PUT", body={"Name": "c", "TTL": "1h"})
            result = {"Status": "critical", "Output": page}
            agent.http("/v1/agent/check/update/c", method="PUT", body=result)
        for agent in agents:
            wait_until(lambda a=agent: failing_outputs(a) == [page] * 3, what="whole outputs")
        wait_until(
            lambda: (
                [peer["Agrees"] for peer in agents[1].http("/v1/agent/consistency")["Peers"]]
                == [True, True]
            ),
            what="agreement",
        )
