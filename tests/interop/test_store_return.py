"""Store cutover from a real Consul server and rollback, while clients write and hold a lock."""

import json
import subprocess
import sys
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.interop.processes import Child, Svcmesh, ended_afterwards, wait_until
from tests.interop.test_from_consul import CONSUL, Host, http
from tests.interop.writers import Writers

pytestmark = pytest.mark.interop

THEIRS, OURS = "127.0.57.1", "127.0.57.2"


def store(*flags: str) -> subprocess.CompletedProcess[str]:
    """Run `svcmesh migrate store`."""
    command = [sys.executable, "-m", "cli", "migrate", "store", f"-http-addr={OURS}:8500", *flags]
    return subprocess.run(command, capture_output=True, text=True)


def move(*flags: str) -> None:
    """Retry `svcmesh migrate store` until it succeeds."""

    def has_moved() -> bool:
        done = store(*flags)
        said.append(done.stdout + done.stderr)
        return done.returncode == 0

    said: list[str] = []
    wait_until(has_moved, what=lambda: said[-1], every_s=1.0)


def test_consul_goes_on_with_all_that_was_written_since(tmp_path: Path) -> None:
    if CONSUL is None:
        pytest.skip("no Consul binary: put one into PATH, or its path into CONSUL_BINARY")
    host = Host(tmp_path, "theirs", THEIRS, joins=THEIRS, server=True, bootstrap_expect=1)
    subprocess.run(["/bin/sh", "-c", host.start], check=True)
    # The host that is rolled back holds one of the two svcmesh votes.
    host.ours.write_text(json.dumps(json.loads(host.ours.read_text()) | {"server": True}))
    at_once = 'autopilot { server_stabilization_time = "0s" }'
    flags = f'-hcl=consul {{ servers = ["{THEIRS}:8500"] }} {at_once}'
    guest = Svcmesh(
        "ours", OURS, tmp_path, f"-retry-join={THEIRS}", "-server", "-bootstrap-expect=1", flags
    )
    command = [sys.executable, "-m", "cli", "agent", "-config-file", str(host.ours)]
    successor = Child(command, tmp_path / "successor.log")
    with ended_afterwards(guest, successor), ThreadPoolExecutor() as others:
        wait_until(
            lambda: guest.http("/v1/kv/first", method="PUT", body=1) is True,
            what=lambda: f"a write in coexistence mode\n{guest.output()}",
        )
        # Consul creates a session only for a node whose serfHealth check it has.
        wait_until(lambda: guest.http("/v1/health/node/ours"), what="the node in Consul's catalog")
        session = guest.http("/v1/session/create", method="PUT", body={"TTL": "300s"})["ID"]
        assert guest.http(f"/v1/kv/lock?acquire={session}", method="PUT", body=1) is True
        for key in "kept", "deleted":
            guest.http(f"/v1/kv/{key}", method="PUT", body=1)
        wait_until(lambda: " ready: " in successor.output(), what=successor.output)
        with Writers(guest) as writers:
            over = others.submit(host.migrate)
            move("-yes")
            assert over.result().returncode == 0, over.result().stderr
            moved = dict(writers.confirmed)
            wait_until(
                lambda: len(guest.http("/v1/operator/autopilot/state")["Voters"]) == 2,
                what="both are servers",
            )
            guest.http("/v1/kv/deleted", method="DELETE")
            back = others.submit(host.migrate, "-back")
            move("-back")
            assert back.result().returncode == 0, back.result().stderr
            wait_until(
                lambda: all(writers.confirmed[key] > value for key, value in moved.items()),
                what=lambda: f"clients write to Consul again: {writers.failures[-3:]}",
            )
        there = {one["Key"]: one for one in http(THEIRS, "/v1/kv/?recurse")}
        for key, value in writers.confirmed.items():
            assert int(b64decode(there[key]["Value"])) >= value
        assert there["lock"]["Session"] == session
        assert "kept" in there
        assert "deleted" not in there
        assert guest.http(f"/v1/session/renew/{session}", method="PUT")
        assert writers.failures == []
        # A second cutover is possible.
        move("-dry-run", "-yes")

        assert "the Consul servers have a leader" in store("-force").stderr
        host.end()
        assert (
            store("-force").stdout
            == "The rollback was undone: svcmesh's store is authoritative again\n"
        )
        wait_until(lambda: guest.http("/v1/kv/lock")[0]["Session"] == session, what="lock kept")
