"""Commands write to a default `rclone mount`, which cannot read a file while it is written."""

import os
import subprocess
import tarfile

import pytest

from tests.interop.processes import require_program, wait_until
from tests.interop.sandbox import FOLDER, MANAGEMENT_TOKEN, run_command, sandboxed, start_server

pytestmark = pytest.mark.interop


@pytest.mark.skipif(not os.path.exists("/dev/fuse"), reason="the kernel has no FUSE device")
@sandboxed
def test_commands_write_their_files_to_a_mounted_bucket():
    bucket, mount = FOLDER / "bucket", FOLDER / "mount"
    for directory in mount, bucket, bucket / "backups", bucket / "web":
        directory.mkdir()
    require_program("fusermount")
    subprocess.Popen([require_program("rclone"), "mount", bucket, mount])
    start_server("connect { enabled = true }")
    wait_until(mount.is_mount, what="the bucket is mounted")

    (FOLDER / "template").write_text("rendered")
    (mount / "output").write_text("old")

    backup_command = ["touch", FOLDER / "saved"]
    subprocess.Popen(
        [
            "svcmesh",
            "snapshot",
            "agent",
            f"-token={MANAGEMENT_TOKEN}",
            f"-local-path={mount}/backups",
            *backup_command,
        ]
    )
    for _ in "create", "replace":
        run_command("svcmesh", "snapshot", "save", "mount/backup.snap")
        run_command("svcmesh", "connect", "cert", "-once", "-service=web", "-dir=mount/web")
    run_command("svcmesh", "template", "-once", "-template=template:mount/output")
    run_command("svcmesh", "debug", "-capture=agent", "-output=mount/debug")
    wait_until((FOLDER / "saved").exists, what="the snapshot agent saves a backup")

    backups = list(bucket.rglob("*.snap"))
    assert len(backups) == 2
    for backup in backups:
        assert "Index" in run_command("svcmesh", "snapshot", "inspect", str(backup))
    assert any("PRIVATE KEY" in file.read_text() for file in bucket.glob("web/*"))
    assert (bucket / "output").read_text() == "rendered"
    assert tarfile.is_tarfile(bucket / "debug.tar.gz")
