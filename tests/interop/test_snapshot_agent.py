"""`svcmesh snapshot agent` saves restorable snapshots and enforces its retention limit."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.processes import Child, Svcmesh, fetch, killed_on_exit, running, wait_until

pytestmark = pytest.mark.interop

ADDRESS = "127.0.46.2"
COMMAND = [sys.executable, "-m", "svcmesh_cli", "snapshot"]
WHERE = f"-http-addr={ADDRESS}:8500"


def test_only_one_snapshot_agent_saves_and_its_snapshots_restore(tmp_path: Path) -> None:
    backups, elsewhere = tmp_path / "backups", tmp_path / "elsewhere"
    backups.mkdir()
    elsewhere.mkdir()
    (backups / "svcmesh-2026-01-01T000000Z.snap.unverified").write_text("cut short")
    server = Svcmesh("n1", ADDRESS, tmp_path, "-server", "-bootstrap-expect=1")
    with running(server):
        wait_until(lambda: server.http("/v1/kv/a", method="PUT", body="kept"), what="a leader")
        savers = [
            Child(
                [
                    *(*COMMAND, "agent", WHERE, "-interval=1s", "-retain=2"),
                    *(f"-local-path={backups}", "cp", "-t", str(elsewhere)),
                ],
                tmp_path / f"snapshots-{number}.log",
            )
            for number in range(2)
        ]
        with killed_on_exit(*savers):
            wait_until(lambda: len(list(elsewhere.iterdir())) >= 3, what="three snapshots")
            saving = ["Saved " in one.output() for one in savers]
            assert sorted(saving) == [False, True], "one at a time"
            assert [one.terminate() for one in savers] == [0, 0]
        kept = sorted(backups.glob("svcmesh-*"))
        assert len(kept) == 2
        server.http("/v1/kv/a", method="DELETE")
        subprocess.run([*COMMAND, "restore", WHERE, kept[-1]], check=True)
        assert fetch(f"http://{ADDRESS}:8500/v1/kv/a?raw") == b'"kept"'


def test_doctor_reports_a_snapshot_agent_without_a_token(tmp_path: Path) -> None:
    acl = 'acl { enabled = true default_policy = "deny" tokens { master = "m" agent = "m" } }'
    server = Svcmesh("n1", ADDRESS, tmp_path, "-server", "-bootstrap-expect=1", f"-hcl={acl}")
    doctor = [sys.executable, "-m", "svcmesh_cli", "doctor", WHERE, "-token=m"]

    def is_reported() -> bool:
        report = subprocess.run(doctor, capture_output=True, text=True, check=False).stdout
        return "ACLs deny the requests of the snapshot agent on n1" in " ".join(report.split())

    with killed_on_exit(server):
        saver = Child([*COMMAND, "agent", WHERE, f"-local-path={tmp_path}"], tmp_path / "saver.log")
        with killed_on_exit(saver):
            wait_until(is_reported, what="doctor's report")
