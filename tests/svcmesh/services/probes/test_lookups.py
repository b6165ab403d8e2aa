"""An unresponsive resolver affects only the checks whose host names depend on it."""

import asyncio
import socket
import threading
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from svcmesh.services.probes import lookups
from svcmesh.services.probes.lookups import Lookups
from tests.support.patience import until
from tests.support.virtual import in_virtual_time


class Resolver:
    """A fake system resolver that can respond, fail or hang."""

    def __init__(self) -> None:
        self.responsive = threading.Event()
        self.responsive.set()
        self.queried: list[str] = []
        self.failure: socket.gaierror | None = None

    def getaddrinfo(self, host: str, *_: object, **__: object) -> list[Any]:
        self.queried.append(host)
        self.responsive.wait(60)
        if self.failure is not None:
            raise self.failure
        return [
            (family, socket.SOCK_STREAM, 6, "", (address, 0))
            for family, address in (
                (socket.AF_INET6, "2001:db8::1"), (socket.AF_INET, "192.0.2.1"),
            )
        ]  # fmt: skip


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Resolver]:
    resolver = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", resolver.getaddrinfo)
    monkeypatch.setattr(lookups, "HOSTS_FILE", tmp_path / "hosts")
    # Starting a thread can be slow on a busy machine.
    monkeypatch.setattr(lookups, "REFRESH_WAIT_S", 60.0)
    yield resolver
    resolver.responsive.set()


def run(scenario: Callable[[Lookups], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        found = Lookups()
        try:
            async with asyncio.timeout(60):
                await scenario(found)
        finally:
            found.close()

    asyncio.run(main())


def test_lookup_is_cached_and_lists_ipv4_first(resolver: Resolver) -> None:
    async def scenario(found: Lookups) -> None:
        for _ in range(3):
            assert await found.find("db.example") == ["192.0.2.1", "2001:db8::1"]
        assert resolver.queried == ["db.example"]

    run(scenario)


def test_names_in_the_hosts_file_bypass_the_resolver(
    resolver: Resolver, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "hosts").write_text(
        "# ours\n::1 ip6\n2001:db8::2 Db db.lan # replica\n\n192.0.2.2\tdb\nnonsense x\n"
    )
    monkeypatch.setattr(lookups, "CONCURRENT_LOOKUPS_MAX", 2)
    resolver.responsive.clear()

    async def scenario(found: Lookups) -> None:
        silent = [asyncio.create_task(found.find(f"db{n}.example")) for n in range(5)]
        await until(lambda: len(resolver.queried) == 2)
        assert await found.find("localhost") == ["127.0.0.1", "::1"]
        assert await found.find("db") == ["192.0.2.2", "2001:db8::2"]
        assert await found.find("DB.lan") == ["2001:db8::2"]
        assert len(resolver.queried) == 2
        resolver.responsive.set()
        assert [await task for task in silent] == [["192.0.2.1", "2001:db8::1"]] * 5

    run(scenario)


@pytest.mark.parametrize("is_slow", [True, False])
def test_stale_addresses_are_used_while_the_resolver_is_unresponsive(
    resolver: Resolver, monkeypatch: pytest.MonkeyPatch, is_slow: bool
) -> None:
    monkeypatch.setattr(lookups, "FRESH_S", 0.0)

    async def scenario(found: Lookups) -> None:
        before = await found.find("db.example")
        if is_slow:
            monkeypatch.setattr(lookups, "REFRESH_WAIT_S", 0.01)
            resolver.responsive.clear()
        else:
            resolver.failure = socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
        for _ in range(3):
            assert await found.find("db.example") == before
        # A hanging lookup is not started a second time.
        await until(lambda: len(resolver.queried) == (2 if is_slow else 4))

    run(scenario)


def test_deleted_name_fails_without_using_stale_addresses(
    resolver: Resolver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lookups, "FRESH_S", 0.0)

    async def scenario(found: Lookups) -> None:
        await found.find("db.example")
        resolver.failure = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        with pytest.raises(socket.gaierror):
            await found.find("db.example")

    run(scenario)


@in_virtual_time
async def test_stale_addresses_expire(resolver):
    found = Lookups()
    before = await found.find("db.example")
    resolver.failure = socket.gaierror(socket.EAI_AGAIN, "Temporary failure")
    await asyncio.sleep(lookups.STALE_S_MAX - 1)
    assert await found.find("db.example") == before
    await asyncio.sleep(1)
    with pytest.raises(socket.gaierror):
        await found.find("db.example")


@in_virtual_time
async def test_cache_holds_a_limited_number_of_names(resolver, monkeypatch):
    monkeypatch.setattr(lookups, "NAMES_MAX", 2)
    found = Lookups()
    for name in "abaca":
        await found.find(name)
    assert resolver.queried == [*"abca"]


@in_virtual_time
async def test_hanging_lookup_is_shared_and_awaited_until_it_is_closed(monkeypatch):
    async def in_thread(call):
        calls.append(call)
        is_hosts_file = not isinstance(call, partial)
        return {} if is_hosts_file else await asyncio.Future()

    monkeypatch.setattr(lookups, "NAMES_MAX", 1)
    monkeypatch.setattr(lookups, "in_thread", in_thread)
    found, calls, waiting = Lookups(), [], []
    for name in "aba":
        waiting.append(asyncio.create_task(found.find(name)))
        await asyncio.sleep(60)
    assert [call.args for call in calls if isinstance(call, partial)] == [("a",), ("b",)]
    found.close()
    await asyncio.wait(waiting)
    assert all(task.cancelled() for task in waiting)


def test_line_of_the_hosts_file_without_an_address_is_ignored(
    resolver: Resolver, tmp_path: Path
) -> None:
    (tmp_path / "hosts").write_text("nonsense db\n192.0.2.2 db\n")

    async def scenario(found: Lookups) -> None:
        assert await found.find("db") == ["192.0.2.2"]

    run(scenario)
