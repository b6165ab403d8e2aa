"""`ca_key_file`: the certificate that a server signs for itself."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from svcmesh.agent.rpc import server_certificate
from svcmesh.agent.rpc.server_certificate import ServerCertificate, check_tls_files
from svcmesh.config import AgentConfig, load_config
from svcmesh.errors import ConfigError
from svcmesh.net.tls.cluster_ca import ClusterCa, create_cluster_ca
from tests.support.patience import until
from tests.svcmesh.agent.enrollment.server import running_server

NAMES = ("server.dc1.svcmesh", "server.dc1.consul")
PAIR, OTHER = create_cluster_ca(), create_cluster_ca()
CA = ClusterCa(PAIR.key, [OTHER.certificate + PAIR.certificate])


def configure(folder: Path, more: str = "", key: bytes = PAIR.key) -> AgentConfig:
    (folder / "ca.pem").write_bytes(PAIR.certificate)
    (folder / "key.pem").write_bytes(key)
    text = f'server = true ca_file = "{folder}/ca.pem" ca_key_file = "{folder}/key.pem"'
    flags = {"data-dir": str(folder), "bind": "127.0.0.1"}
    return load_config({**flags, "hcl": (text, "verify_incoming = true", more)}, [])


def issued(days_ago: float, ca: ClusterCa = CA, names: tuple[str, ...] = NAMES) -> bytes:
    return ca.issue(names, now_utc=datetime.now(UTC) - timedelta(days=days_ago))


@pytest.mark.parametrize(
    ("pem", "is_kept"),
    [
        pytest.param(issued(29), True, id="61 days left"),
        pytest.param(issued(-0.9), True, id="backdated"),
        pytest.param(issued(31), False, id="59 days left"),
        pytest.param(issued(800), False, id="expired"),
        pytest.param(issued(-2), False, id="not valid yet"),
        pytest.param(issued(0, names=("server.dc2.consul",)), False, id="wrong names"),
        pytest.param(issued(0, ClusterCa(OTHER.key, [OTHER.certificate])), False, id="other CA"),
        pytest.param(issued(0)[:-100], False, id="truncated"),
    ],
)
def test_unusable_certificate_passes_validation_and_is_replaced_at_startup(
    tmp_path: Path, pem: bytes, is_kept: bool
) -> None:
    config, path = configure(tmp_path), tmp_path / "server.pem"
    path.write_bytes(pem)
    assert not check_tls_files(config)
    assert path.read_bytes() == pem
    ServerCertificate(config)
    assert (path.read_bytes() == pem) is is_kept
    assert not CA.reason_to_replace(path.read_bytes(), NAMES, now_utc=datetime.now(UTC))


def test_configured_certificate_is_never_rewritten(tmp_path: Path) -> None:
    path, expired = tmp_path / "server.pem", issued(800)
    path.write_bytes(expired)
    assert ServerCertificate(configure(tmp_path, f'cert_file = "{path}" key_file = "{path}"')).ca
    assert path.read_bytes() == expired


@pytest.mark.parametrize(
    ("more", "key", "error"),
    [
        ("", OTHER.key, "does not belong to any certificate"),
        ("", PAIR.key[:-50], "expected an unencrypted"),
        ("server = false", PAIR.key, "only be used on a server"),
    ],
    ids=["other key", "malformed", "client"],
)
def test_unusable_key_fails_validation(tmp_path: Path, more: str, key: bytes, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        check_tls_files(configure(tmp_path, more, key))


async def test_running_server_renews_its_certificate_and_reports_failures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_certificate, "CHECK_S", 0.02)
    async with running_server(tmp_path) as server:

        async def problems() -> str:
            return str((await server.http("GET", "/v1/agent/overview"))["Problems"])

        path, ca = tmp_path / "data/server.pem", ClusterCa(server.ca.key, [server.ca.certificate])
        with monkeypatch.context() as patch:
            patch.setattr("svcmesh.net.tls.cluster_ca.LIFETIME", timedelta(days=120))
            path.write_bytes(issued(100, ca))
            later = datetime.now(UTC) + timedelta(days=100)
            await until(lambda: (server.agent.parts.calls.certificate_expires_utc or later) > later)
        (tmp_path / "ca-key.pem").write_bytes(OTHER.key)
        with pytest.raises(ConfigError, match="ca_key_file"):
            await server.reload()
        while "cannot renew" not in await problems():  # noqa: ASYNC110 -- there is no event
            await asyncio.sleep(0.05)
