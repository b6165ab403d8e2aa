"""When a client agent saves, uses and discards the certificate of its previous run."""

import asyncio
from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from svcmesh.agent.rpc import auto_encrypt
from svcmesh.agent.rpc.saved_certificate import FILE
from svcmesh.errors import ConfigError, SvcmeshError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import ErrorCode, RpcError
from tests.support.virtual import run

ISSUED = auto_encrypt.Issued(b"new", "ca", life_s=1.0)
UNSIGNED = RpcError(ErrorCode.UNSIGNED, "no leader")
UNRESOLVED = RpcError(ErrorCode.NO_LEADER, "No server is reachable to resolve the ACL token")
DELETED = RpcError(ErrorCode.REFUSED, "ACL not found")
NARROWED = RpcError(ErrorCode.REFUSED, "Permission denied")


class Client:
    """A client's RPC layer and data directory. Certificates are named by their first bytes."""

    def __init__(self, directory, monkeypatch):
        self.pool = SimpleNamespace(awaits_certificate=True, counters=Counter())
        self.presented, self.file, self._monkeypatch = b"", directory / FILE, monkeypatch
        self.file.write_bytes(b"old")
        self.is_enabled = True

    def use_certificate(self, pem):
        if pem == b"damaged":
            raise ConfigError("not a certificate")
        self.presented, self.pool.awaits_certificate = pem[:3], False

    def after(self, *responses):
        """Start, and get these responses. Return the presented certificate and the saved one."""
        run(self._run(iter(responses)))
        return self.presented, self.file.read_bytes()[:3] if self.file.is_file() else None

    async def _run(self, responses):
        async def request(*_):
            if isinstance(response := next(responses, SvcmeshError("timed out")), Exception):
                raise response
            return response

        self._monkeypatch.setattr(auto_encrypt, "time", asyncio.get_running_loop())
        self._monkeypatch.setattr(auto_encrypt.CertificateRenewer, "_request", request)
        disk = GroupCommitter(DataDir(self.file.parent))
        renewer = auto_encrypt.CertificateRenewer(
            self, disk, lambda: [("server", 1)], str,
            node_name="web", is_enabled=lambda: self.is_enabled, rng=Random(1),
        )  # fmt: skip
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(renewer.run(), 60)
        await disk.close()
        disk.data_dir.close()


@pytest.fixture
def client(tmp_path, monkeypatch):
    return Client(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("responses", "presented", "saved"),
    [
        ([], b"", b"old"),
        ([UNRESOLVED], b"", b"old"),
        ([UNSIGNED], b"old", b"old"),
        ([UNSIGNED, ISSUED], b"new", b"new"),
        ([UNSIGNED, DELETED], b"", None),
        ([UNSIGNED, NARROWED], b"", None),
        ([DELETED, UNSIGNED], b"", None),
        ([UNSIGNED, ISSUED, UNSIGNED, DELETED], b"new", None),
    ],
)
def test_saved_certificate_is_used_only_while_servers_accept_the_token_but_cannot_sign(
    client, responses, presented, saved
):
    assert client.after(*responses) == (presented, saved)
    assert client.pool.awaits_certificate is (not presented)


def test_only_the_agents_user_can_read_the_key(client):
    client.after(ISSUED)
    assert client.file.stat().st_mode & 0o777 == 0o600


def test_client_with_cert_file_neither_uses_nor_saves_a_certificate(client):
    client.pool.awaits_certificate = False
    assert client.after(UNSIGNED) == (b"", b"old")
    assert client.after(ISSUED) == (b"new", None)


def test_rollback_to_consul_deletes_the_certificate(client):
    client.is_enabled = False
    assert client.after() == (b"", None)


@pytest.mark.parametrize(
    "damage", [lambda file: file.write_bytes(b"damaged"), lambda file: file.mkdir()]
)
def test_unusable_file_does_not_prevent_a_new_certificate(client, damage):
    client.file.unlink()
    damage(client.file)
    assert client.after(UNSIGNED, ISSUED)[0] == b"new"
