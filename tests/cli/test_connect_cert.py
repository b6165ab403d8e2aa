"""Tests for the files and the reload command of `svcmesh connect cert`."""

import os
from pathlib import Path

import pytest

from svcmesh.mesh.certificates import make_key
from tests.cli.conftest import Run, StubApi

LEAF = "/v1/agent/connect/ca/leaf/web"


@pytest.fixture(autouse=True)
def agent(api: StubApi) -> None:
    api.answer(LEAF, {"PrivateKeyPEM": make_key(), "CertPEM": "LEAF"}, index=7)
    api.answer("/v1/connect/ca/roots", {"Roots": [{"RootCert": "A"}]})
    api.answer("/v1/agent/connect/grpc/web", {"Addresses": [], "Port": -1})


def test_renewal_keeps_the_owner_and_mode_of_a_file(run: Run, tmp_path: Path) -> None:
    key = tmp_path / "key.pem"
    key.write_text("old")
    key.chmod(0o640)
    if os.getuid() == 0:
        os.chown(key, 1234, 4321)
    before = key.stat()
    assert run("connect", "cert", "-once", "-service=web", f"-dir={tmp_path}").status == 0
    after = key.stat()
    assert key.read_text() != "old"
    assert after.st_mode == before.st_mode
    assert (after.st_uid, after.st_gid) == (before.st_uid, before.st_gid)


def test_failed_reload_command_is_retried(run: Run, api: StubApi, tmp_path: Path) -> None:
    leaf = {"PrivateKeyPEM": make_key(), "CertPEM": "LEAF"}
    api.answer(LEAF, leaf, index=7)
    for _ in range(3):
        api.then(LEAF, leaf, index=7)
    # An invalid key makes the command exit.
    api.then(LEAF, leaf | {"PrivateKeyPEM": "none"}, index=8)
    runs = tmp_path / "runs"
    fails_once = f"echo >>{runs}; [ $(wc -l <{runs}) -gt 1 ]"
    result = run(
        "connect", "cert", "-service=web", f"-dir={tmp_path}", "--", "sh", "-c", fails_once
    )
    assert "invalid private key" in result.err
    assert runs.read_text() == "\n\n"


def test_hung_reload_command_does_not_stop_renewals(
    run: Run, api: StubApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.commands.connect.cert.COMMAND_TIMEOUT_S", 0.01)
    api.then(LEAF, {"PrivateKeyPEM": make_key(), "CertPEM": "RENEWED"}, index=8)
    # An invalid key makes the command exit.
    api.then(LEAF, {"PrivateKeyPEM": "none", "CertPEM": ""}, index=9)
    result = run("connect", "cert", "-service=web", f"-dir={tmp_path}", "sleep", "5")
    assert result.err.count("sleep: killed after 0.01 s") == 2
    assert (tmp_path / "leaf.pem").read_text() == "RENEWED"


def test_command_has_no_time_limit_with_once(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.commands.connect.cert.COMMAND_TIMEOUT_S", 0.0)
    result = run("connect", "cert", "-once", "-service=web", f"-dir={tmp_path}", "sleep", "0.05")
    assert (result.status, result.err) == (0, "")


@pytest.mark.parametrize(("command", "status"), [("true", 0), ("false", 1)])
def test_once_fails_if_the_command_does(
    run: Run, tmp_path: Path, command: str, status: int
) -> None:
    result = run("connect", "cert", "-once", "-service=web", f"-dir={tmp_path}", command)
    assert result.status == status
