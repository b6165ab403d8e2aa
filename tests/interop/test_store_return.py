"""Store cutover from a real Consul server and rollback, while clients write and hold a lock."""

import json
import shutil
import subprocess
import sys
import threading
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from http.client import HTTPException
from itertools import count
from pathlib import Path

import pytest

from tests.interop.consul_host import CONSUL, Host, http
from tests.interop.processes import Child, Svcmesh, killed_on_exit, running, wait_until
from tests.interop.writers import Writers

pytestmark = pytest.mark.interop

CONSUL_ADDRESS, SVCMESH_ADDRESS = "127.0.57.1", "127.0.57.2"
FREEZE_WITHOUT_EFFECT = """
import resource, sys
from svcmesh_cli.main import main
resource.prlimit = lambda *_: None
sys.exit(main())
"""


def store(*flags: str) -> subprocess.CompletedProcess[str]:
    """Run `svcmesh migrate store`."""
    command = [
        sys.executable,
        "-m",
        "svcmesh_cli",
        "migrate",
        "store",
        f"-http-addr={SVCMESH_ADDRESS}:8500",
        *flags,
    ]
    return subprocess.run(command, capture_output=True, text=True)


def move(*flags: str) -> str:
    """Retry `svcmesh migrate store` until it succeeds, and return its output."""

    def has_moved() -> bool:
        done = store(*flags)
        outputs.append(done.stdout + done.stderr)
        return done.returncode == 0

    outputs: list[str] = []
    wait_until(has_moved, what=lambda: outputs[-1], every_s=1.0)
    return outputs[-1]


def start_hosts(tmp_path: Path, request: pytest.FixtureRequest):
    """Return a Consul server's host, a svcmesh server, and the command of the host's standby."""
    if CONSUL is None:
        pytest.skip("consul is not installed")
    host = Host(
        tmp_path, "theirs", CONSUL_ADDRESS, joins=CONSUL_ADDRESS, server=True, bootstrap_expect=1
    )
    subprocess.run(["/bin/sh", "-c", host.start], check=True)
    request.addfinalizer(host.end)
    # A standby agent exits if Consul has not created its data directory yet.
    wait_until(lambda: http(CONSUL_ADDRESS, "/v1/agent/self"), what="Consul answers HTTP")
    # The host that is rolled back holds one of the two svcmesh votes.
    host.svcmesh.write_text(json.dumps(json.loads(host.svcmesh.read_text()) | {"server": True}))
    at_once = 'autopilot { server_stabilization_time = "0s" }'
    flags = f'-hcl=consul {{ servers = ["{CONSUL_ADDRESS}:8500"] }} {at_once}'
    agent = Svcmesh(
        "ours",
        SVCMESH_ADDRESS,
        tmp_path,
        f"-retry-join={CONSUL_ADDRESS}",
        "-server",
        "-bootstrap-expect=1",
        flags,
    )
    command = [sys.executable, "-m", "svcmesh_cli", "agent", "-config-file", str(host.svcmesh)]
    return host, agent, command


def wait_for_two_voters(agent: Svcmesh) -> None:
    wait_until(
        lambda: len(agent.http("/v1/operator/autopilot/state")["Voters"]) == 2,
        what="both are servers",
    )


@contextmanager
def writing_directly():
    """Write to the Consul server's own address, and yield the set of acknowledged keys."""
    acknowledged, is_over = set(), threading.Event()

    def write():
        for number in count():
            if is_over.wait(0.01):
                return
            with suppress(OSError, HTTPException):
                http(CONSUL_ADDRESS, f"/v1/kv/direct/{number}", method="PUT", body=1)
                acknowledged.add(f"direct/{number}")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield acknowledged
        finally:
            is_over.set()
        writer.result()


def test_direct_writes_survive_a_freeze_without_effect_and_then_the_cutover(tmp_path, request):
    host, agent, command = start_hosts(tmp_path, request)
    first = Child(command, tmp_path / "first.log")
    with killed_on_exit(agent, first), ThreadPoolExecutor() as others:
        wait_until(lambda: agent.http("/v1/kv/key", method="PUT", body=1), what=agent.output)
        wait_until(lambda: " ready: " in first.output(), what=first.output)
        with writing_directly() as acknowledged:
            migration = others.submit(host.migrate, program=("-c", FREEZE_WITHOUT_EFFECT))
            move("-dry-run")
            failed = store()
            assert (failed.returncode, "add a second Consul server" in failed.stderr) == (1, True)
            assert "The store cutover failed" in migration.result().stderr

            with killed_on_exit(Child(command, tmp_path / "second.log")):
                before = len(acknowledged)
                wait_until(lambda: len(acknowledged) > before, what="Consul commits again")
                migration = others.submit(host.migrate)
                assert "Warning" not in move()
                assert migration.result().returncode == 0, migration.result().stderr
        assert acknowledged - set(agent.http("/v1/kv/direct/?keys")) == set()


def test_rollback_preserves_writes_made_after_the_cutover(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    host, agent, command = start_hosts(tmp_path, request)
    successor = Child(command, tmp_path / "successor.log")
    with killed_on_exit(agent, successor), ThreadPoolExecutor() as others:
        wait_until(
            lambda: agent.http("/v1/kv/first", method="PUT", body=1) is True,
            what=lambda: f"a write in coexistence mode\n{agent.output()}",
        )
        # Consul creates a session only for a node whose serfHealth check it has.
        wait_until(lambda: agent.http("/v1/health/node/ours"), what="the node in Consul's catalog")
        session = agent.http("/v1/session/create", method="PUT", body={"TTL": "300s"})["ID"]
        assert agent.http(f"/v1/kv/lock?acquire={session}", method="PUT", body=1) is True
        for key in "kept", "deleted":
            agent.http(f"/v1/kv/{key}", method="PUT", body=1)
        wait_until(lambda: " ready: " in successor.output(), what=successor.output)
        with Writers(agent) as writers:
            migration = others.submit(host.migrate)
            move()
            assert migration.result().returncode == 0, migration.result().stderr
            wait_for_two_voters(agent)
            # The host's retry_join lists only itself, so it must have dialed the svcmesh server.
            assert "synced: 1 node" not in successor.output()
            agent.http("/v1/kv/deleted", method="DELETE")
            rollback = others.submit(host.migrate, "-back")
            move("-back")
            assert rollback.result().returncode == 0, rollback.result().stderr
            before = dict(writers.confirmed)
            wait_until(
                lambda: all(writers.confirmed[key] > value for key, value in before.items()),
                what=lambda: f"clients write to Consul again: {writers.failures[-3:]}",
            )
        stored = {one["Key"]: one for one in http(CONSUL_ADDRESS, "/v1/kv/?recurse")}
        for key, value in writers.confirmed.items():
            assert int(b64decode(stored[key]["Value"])) >= value
        assert stored["lock"]["Session"] == session
        assert "kept" in stored
        assert "deleted" not in stored
        assert agent.http(f"/v1/session/renew/{session}", method="PUT")
        assert writers.failures == []
        # A second cutover is possible.
        move("-dry-run", "-yes")

        assert "the Consul servers have a leader" in store("-force").stderr
        host.end()
        assert (
            store("-force").stdout
            == "The rollback was undone: svcmesh's store is authoritative again\n"
        )
        wait_until(lambda: agent.http("/v1/kv/lock")[0]["Session"] == session, what="lock kept")


def test_consul_continues_above_the_indexes_that_a_recovery_has_skipped(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    host, agent, command = start_hosts(tmp_path, request)
    successor = Child(command, tmp_path / "successor.log")
    with killed_on_exit(agent, successor), ThreadPoolExecutor() as others:
        wait_until(lambda: agent.http("/v1/kv/key", method="PUT", body=1), what=agent.output)
        wait_until(lambda: " ready: " in successor.output(), what=successor.output)
        migration = others.submit(host.migrate)
        move()
        assert migration.result().returncode == 0, migration.result().stderr
        wait_for_two_voters(agent)

        successor.kill()
        wait_until(lambda: agent.http("/v1/operator/raft/recover", method="PUT"), what=agent.output)
        wait_until(lambda: agent.http("/v1/kv/key", method="PUT", body=2), what=agent.output)
        index = agent.http("/v1/kv/key")[0]["ModifyIndex"]
        assert index > 2**24
        shutil.rmtree(Path(json.loads(host.svcmesh.read_text())["data_dir"], "raft"))
        with killed_on_exit(Child(command, tmp_path / "restarted.log")):
            wait_for_two_voters(agent)
            rollback = others.submit(host.migrate, "-back")
            move("-back")
            assert rollback.result().returncode == 0, rollback.result().stderr
            (stored,) = http(CONSUL_ADDRESS, "/v1/kv/key")
            assert (b64decode(stored["Value"]), stored["ModifyIndex"]) == (b"2", index)
            write = partial(agent.http, f"/v1/kv/key?cas={index}", method="PUT", body=3)
            wait_until(write, what=agent.output)
            assert index < http(CONSUL_ADDRESS, "/v1/kv/key")[0]["ModifyIndex"] < 2**31


def test_rollback_names_the_routing_policies_that_stop_working(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    host, agent, command = start_hosts(tmp_path, request)
    successor = Child(command, tmp_path / "successor.log")
    with killed_on_exit(agent, successor), ThreadPoolExecutor() as others:
        wait_until(lambda: agent.http("/v1/kv/key", method="PUT", body=1), what=agent.output)
        wait_until(lambda: " ready: " in successor.output(), what=successor.output)
        migration = others.submit(host.migrate)
        move()
        assert migration.result().returncode == 0, migration.result().stderr
        wait_for_two_voters(agent)
        # Only an agent without the `consul` block accepts a policy.
        with running(
            Svcmesh("new", "127.0.57.3", tmp_path, f"-retry-join={SVCMESH_ADDRESS}")
        ) as new:
            wait_until(lambda: new.http("/v1/kv/key"), what=new.output)
            new.http("/v1/routing/*", method="PUT", body={"NearestN": 1})
            wait_until(lambda: agent.http("/v1/routing"), what="the policy")
            new.http("/v1/agent/leave", method="PUT")
        rollback = others.submit(host.migrate, "-back")
        assert "no longer fail over: *." in move("-back")
        assert rollback.result().returncode == 0, rollback.result().stderr
        assert [one["Name"] for one in agent.http("/v1/routing")] == ["*"]
