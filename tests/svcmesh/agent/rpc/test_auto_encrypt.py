"""When a client agent requests certificates, and the settings of `auto_encrypt`."""

import asyncio
from collections import Counter
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from svcmesh.agent.rpc import auto_encrypt
from svcmesh.agent.rpc.auto_encrypt import CertificateIssuer, CertificateRenewer
from svcmesh.config import load_config
from svcmesh.errors import ConfigError, SvcmeshError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.migration.host.preflight import advice
from svcmesh.net.rpc import RpcError
from svcmesh.net.tls.client_ca import ClientCa, generate_key
from tests.support.virtual import run
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog
from tests.svcmesh.net.rpc.wire import handler_of

HOUR_S = 3600.0


def test_certificate_is_renewed_before_it_expires_and_only_after_the_cutover(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    installed: list[float] = []
    is_cut_over = False

    def now() -> float:
        return asyncio.get_running_loop().time()

    async def nothing(*_: object) -> None:
        pass

    async def sign(*_: object, timeout_s: float) -> object:
        return auto_encrypt.Issued(b"certificate", "ca", HOUR_S)

    pool = SimpleNamespace(call=sign, watchdog=IdleWatchdog(), close=nothing)
    monkeypatch.setattr(auto_encrypt, "RpcPool", lambda policy: pool)
    monkeypatch.setattr(auto_encrypt, "import_in_thread", nothing)
    monkeypatch.setattr(auto_encrypt, "time", SimpleNamespace(time=now))
    rpc: Any = SimpleNamespace(
        pool=SimpleNamespace(counters=Counter(), awaits_certificate=True),
        enrollment_policy=lambda: None,
        enrollment_proofs=lambda _: [],
        use_certificate=lambda _: installed.append(now()),
    )

    async def scenario() -> None:
        nonlocal is_cut_over
        renewer = CertificateRenewer(
            rpc, GroupCommitter(DataDir(None)), lambda: [("server", 1)], str,
            node_name="web", is_enabled=lambda: is_cut_over, rng=Random(1),
        )  # fmt: skip
        task = asyncio.create_task(renewer.run())
        await asyncio.sleep(60)
        assert not installed
        is_cut_over = True
        await asyncio.sleep(0.9 * HOUR_S)
        task.cancel()

    run(scenario())
    first, second = installed
    assert 0.5 * HOUR_S <= second - first < 0.75 * HOUR_S


@pytest.mark.parametrize(
    ("first_offset_s", "later_offset_s", "later_key", "is_replaced"),
    [
        (24 * HOUR_S, 0.0, "key", True),
        (-24 * HOUR_S, 0.0, "key", True),
        (0.0, 0.0, "rotated", True),
        (0.0, 0.0, "key", False),
        (0.0, 24 * HOUR_S, "key", False),
        (24 * HOUR_S, 24 * HOUR_S, "key", False),
    ],
)
def test_rejected_certificate_is_replaced_after_a_ca_rotation_or_a_clock_correction(
    monkeypatch: pytest.MonkeyPatch,
    first_offset_s: float,
    later_offset_s: float,
    later_key: str,
    is_replaced: bool,
) -> None:
    installed: list[bytes] = []
    now_utc = 1.8e9

    async def nothing(*_: object) -> None:
        pass

    async def sign(_: object, request: auto_encrypt.Enroll, timeout_s: float) -> object:
        ca = ClientCa(later_key if installed else "key")
        server_utc = now_utc + (later_offset_s if installed else first_offset_s)
        certificate = ca.issue(
            request.public_key, node="web", datacenter="dc1", life_s=HOUR_S, now_utc=server_utc
        )
        return auto_encrypt.Issued(certificate, ca.id, HOUR_S)

    pool = SimpleNamespace(
        call=sign,
        watchdog=IdleWatchdog(),
        close=nothing,
        counters=Counter(),
        awaits_certificate=True,
    )
    monkeypatch.setattr(auto_encrypt, "RpcPool", lambda policy: pool)
    monkeypatch.setattr(auto_encrypt, "import_in_thread", nothing)
    monkeypatch.setattr(auto_encrypt, "time", SimpleNamespace(time=lambda: now_utc))
    rpc: Any = SimpleNamespace(
        pool=pool,
        enrollment_policy=lambda: None,
        enrollment_proofs=lambda _: [],
        use_certificate=installed.append,
    )

    async def scenario() -> None:
        renewer = CertificateRenewer(
            rpc, GroupCommitter(DataDir(None)), lambda: [("server", 1)], str,
            node_name="web", is_enabled=lambda: True, rng=Random(1),
        )  # fmt: skip
        task = asyncio.create_task(renewer.run())
        for _ in range(3):
            await asyncio.sleep(20)
            pool.counters["not_connected.hung-up"] += 1
        task.cancel()

    run(scenario())
    assert len(installed) == (2 if is_replaced else 1)


def test_each_new_reason_for_a_failure_is_logged_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def nothing(*_: object) -> None:
        pass

    async def sign(server: tuple[str, int], *_: object, timeout_s: float) -> object:
        if asyncio.get_running_loop().time() < denied_at:
            raise SvcmeshError(f"{server[0]} timed out")
        raise RpcError("refused", "Permission denied")

    pool = SimpleNamespace(
        call=sign, watchdog=IdleWatchdog(), close=nothing, awaits_certificate=True
    )
    denied_at = 0.0
    monkeypatch.setattr(auto_encrypt, "RpcPool", lambda policy: pool)
    monkeypatch.setattr(auto_encrypt, "import_in_thread", nothing)
    rpc: Any = SimpleNamespace(
        pool=pool, enrollment_policy=lambda: None, enrollment_proofs=lambda _: []
    )

    async def scenario() -> None:
        nonlocal denied_at
        denied_at = asyncio.get_running_loop().time() + 300
        renewer = CertificateRenewer(
            rpc, GroupCommitter(DataDir(None)), lambda: [("s1", 1), ("s2", 1)], str,
            node_name="web", is_enabled=lambda: True, rng=Random(1),
        )  # fmt: skip
        task = asyncio.create_task(renewer.run())
        await asyncio.sleep(600)
        task.cancel()

    run(scenario())
    first, second = caplog.messages
    assert "timed out" in first
    assert "Permission denied" in second
    assert pool.certificate_denial == "not-issued"


async def test_request_without_the_gossip_key_is_refused() -> None:
    rpc: Any = SimpleNamespace(enrollment_proofs=lambda _: [b"valid"])
    issuer = CertificateIssuer(rpc, rpc, rpc, rpc, datacenter="dc1", requires_gossip_key=True)
    sign = handler_of(issuer.methods, auto_encrypt.Enroll.METHOD)
    with pytest.raises(RpcError, match="gossip key"):
        await sign(["web", generate_key()[1], b"wrong"], 1.0)


@pytest.mark.parametrize("current_key", ["rotated", ""])
@pytest.mark.parametrize("is_damaged", [False, True])
def test_saved_client_ca_is_trusted_only_until_the_store_has_caught_up(
    monkeypatch: pytest.MonkeyPatch, current_key: str, is_damaged: bool
) -> None:
    async def nothing(*_: object) -> None:
        pass

    monkeypatch.setattr(auto_encrypt, "import_in_thread", nothing)
    saved = b"damaged" if is_damaged else ClientCa("key").pem
    files: dict[str, bytes | None] = {auto_encrypt.CA_FILE: saved}
    trusted: list[bytes] = []
    store: Any = SimpleNamespace(
        is_catching_up=True, table=SimpleNamespace(authority=None), watch=lambda _: lambda: None
    )
    rpc: Any = SimpleNamespace(trust_client_ca=trusted.append)
    disk: Any = SimpleNamespace(
        data_dir=SimpleNamespace(load=lambda name, parse: parse(files[name])), save=files.update
    )

    async def scenario() -> None:
        issuer = CertificateIssuer(
            rpc, store, rpc, disk, datacenter="dc1", requires_gossip_key=True
        )
        task = asyncio.create_task(issuer.run())
        await asyncio.sleep(100)
        assert trusted == [b"" if is_damaged else saved]
        store.is_catching_up = False
        store.table.authority = SimpleNamespace(key=current_key) if current_key else None
        await asyncio.sleep(100)
        task.cancel()

    run(scenario())
    assert trusted[-1] != saved
    assert bool(trusted[-1]) == bool(current_key)
    assert files[auto_encrypt.CA_FILE] == (trusted[-1] or None)


def test_servers_with_the_same_mesh_key_have_the_same_client_ca() -> None:
    assert ClientCa("key").id == ClientCa("key").id != ClientCa("other key").id


@pytest.mark.parametrize(
    ("text", "error"),
    [("server = true", "only be used on a client"), ("", "auto_encrypt.tls set, and no CA")],
)
def test_auto_encrypt_requires_a_client_agent_and_a_ca(text: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        load_config({"data-dir": "/data", "hcl": (text + " auto_encrypt { tls = true }",)}, [])


def test_migration_advice_has_the_command_that_issues_a_certificate() -> None:
    text = (
        'datacenter = "eu" ca_file = "ca.pem" bind_addr = "127.0.0.1" auto_encrypt { tls = true }'
    )
    [step] = advice(load_config({"data-dir": "/data", "hcl": (text,)}, []))
    assert "svcmesh tls cert create -client -dc=eu" in step
