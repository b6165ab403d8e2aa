import base64

import pytest

from cli.commands.migrate import status as module
from tests.cli.conftest import Run, StubApi
from tests.cli.migrate.helpers import member

CONSUL_SERVER = member("s1", role="consul", port="8300")
COEXISTENCE_TAGS = {
    "role": "node",
    "svcmesh": "0.1.0",
    "svcmesh_server": "1",
    "counts": "0:",
    "store": "1",
}
SERVERS = [member(name, id=name, expect="3", **COEXISTENCE_TAGS) for name in ("h1", "h2", "h3")]


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "REPLY_TIMEOUT_S", 0.2)


def rows(out: str) -> dict[str, str]:
    table = out.split("\nMissing:")[0]
    return {line.split()[0]: line for line in table.splitlines() if line}


def test_every_host_is_listed_with_its_next_step(run: Run, api: StubApi) -> None:
    members = [CONSUL_SERVER, *SERVERS, member("h4", role="node"), member("gone", 3, role="node")]
    api.answer("/v1/agent/members", members)
    api.then("/v1/event/list", [])
    payload = base64.b64encode(b'{"say":"waits","node":"s1"}').decode()
    api.then("/v1/event/list", [{"ID": "1", "Payload": payload}])
    api.answer("/v1/event/fire/svcmesh-store", {"ID": "2"})
    result = run("migrate", "status")
    assert (result.status, result.err) == (0, "")
    found = rows(result.out)
    assert result.out.startswith("Consul's store is authoritative.\n")
    assert found["s1"].endswith("waiting for the store cutover")
    assert found["h1"].endswith("-")
    assert found["h4"].endswith("svcmesh migrate host")
    assert "gone" not in result.out
    assert "h4 is still running Consul" in result.out
    (roll_call,) = (one for one in api.requests if one.method == "PUT")
    assert roll_call.body == {"say": "who", "attempt": 0, "leader": ""}


def test_consul_server_without_a_waiting_migration_is_reported(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/members", [CONSUL_SERVER, *SERVERS[:1]])
    api.answer("/v1/event/list", [])
    api.answer("/v1/event/fire/svcmesh-store", {"ID": "2"})
    result = run("migrate", "status")
    assert "Nothing is ready to stop the Consul server on s1" in result.out
    assert "it needs 3 servers with bootstrap_expect = 3, and only h1 is alive" in result.out


def test_after_the_cutover_only_unmigrated_hosts_have_a_next_step(run: Run, api: StubApi) -> None:
    tags = {"role": "consul", "svcmesh": "1.5.0", "store": "8:id", "counts": "2:svcmesh"}
    moved = [member(f"h{n}", id=f"{n}", **tags) for n in range(3)]
    api.answer("/v1/agent/members", [*moved, member("late", role="node")])
    result = run("migrate", "status")
    assert result.out.startswith("svcmesh's store is authoritative.\n")
    assert rows(result.out)["late"].endswith("svcmesh migrate host")
    assert "Missing" not in result.out
    assert api.paths() == ["/v1/agent/members"]


def test_svcmesh_store_is_authoritative_without_coexistence_mode(run: Run, api: StubApi) -> None:
    tags = {"role": "consul", "svcmesh": "1.5.0", "store": "8:id", "svcmesh_server": "1"}
    api.answer("/v1/agent/members", [member(f"h{n}", id=f"{n}", **tags) for n in range(3)])
    result = run("migrate", "status")
    assert result.out.startswith("svcmesh's store is authoritative.\n")
    assert "Missing" not in result.out


@pytest.mark.parametrize(
    ("phase", "failed", "advice"),
    [
        ("moving", 1, None),
        ("moving", 2, "Start svcmesh on h1, h2, and the operation resumes automatically. If they "
         "are permanently lost, run `svcmesh operator raft recover` on h3"),
        ("moving", 3,
         "`svcmesh migrate store -back -force` to make Consul's store authoritative again"),
        ("returning", 3, "Start svcmesh on h1, h2, h3, and the operation resumes automatically."),
    ],
)  # fmt: skip
def test_svcmesh_quorum_loss_during_the_cutover_prints_advice(
    run: Run, api: StubApi, phase: str, failed: int, advice: str | None
) -> None:
    tags = {"role": "consul", "svcmesh": "0.1.0", "counts": f"1:{phase}"}
    servers = [member(f"h{n}", 4 if n <= failed else 1, id=f"{n}", **tags) for n in (1, 2, 3)]
    api.answer("/v1/agent/members", [*servers, member("web", **{**tags, "role": "node"})])
    result = run("migrate", "status")
    assert ("KV requests fail" in result.out) is (advice is not None)
    assert advice is None or result.out.endswith(f"{advice}\n")


@pytest.mark.parametrize(
    ("phase", "left", "advice"),
    [
        ("", 2, None),
        ("", 1, "Start Consul on s2, s3, and check its log if it does not start"),
        (
            "returned",
            0,
            "`svcmesh migrate store -force` to make svcmesh's store authoritative again",
        ),
    ],
)
def test_consul_quorum_loss_prints_advice(
    run: Run, api: StubApi, phase: str, left: int, advice: str | None
) -> None:
    tags = {"role": "consul", "port": "8300"}
    # If Consul did not start after a rollback, the member's tags are still svcmesh's.
    over = {"role": "node", "svcmesh": "0.1.0", "counts": "3:returned"} if phase else tags
    consuls = [member(f"s{n}", *([] if n <= left else [4]), **over) for n in (1, 2, 3)]
    svcmesh_member = member("h1", **COEXISTENCE_TAGS | {"counts": f"3:{phase}"})
    api.answer("/v1/agent/members", [*consuls, svcmesh_member])
    api.answer("/v1/event/list", [])
    api.answer("/v1/event/fire/svcmesh-store", {"ID": "2"})
    result = run("migrate", "status")
    assert ("KV requests fail" in result.out) is (advice is not None)
    assert advice is None or result.out.endswith(f"{advice}\n")


def test_advice_names_both_causes_if_neither_a_consul_server_nor_a_cutover_is_known(run, api):
    api.answer("/v1/agent/members", SERVERS)
    advice = run("migrate", "status").out.splitlines()[-1]
    assert "If the store was never cut over, start the Consul servers" in advice
    assert "rebuilt after the cutover, leave Consul stopped: remove the `consul` block" in advice


def test_too_few_servers_warning_mentions_the_consul_servers(run: Run, api: StubApi) -> None:
    single = SERVERS[0] | {"Tags": {**COEXISTENCE_TAGS, "id": "h1", "expect": "1"}}
    api.answer("/v1/agent/members", [CONSUL_SERVER, single])
    api.answer("/v1/event/list", [])
    api.answer("/v1/event/fire/svcmesh-store", {"ID": "2"})
    output = run("migrate", "status").out
    assert "1 of 3 servers: its store stops if one fails, unless the Consul servers" in output
    assert "1 of 3" not in output.partition("Missing:")[2], "it blocks nothing"
