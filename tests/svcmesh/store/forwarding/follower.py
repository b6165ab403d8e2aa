"""A fake follower that serves reads."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import cast

from svcmesh.store.forwarding.local_reads import LocalReads
from svcmesh.store.results import ConsistencyMode, ReadResult
from svcmesh.store.server.server import StoreServer
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import KvSet
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.reads import QUERIES
from tests.svcmesh.store.in_contact import InContact

KEYS = 3000


class Local:
    """A fake follower whose writes the test controls."""

    def __init__(self, keys: int = KEYS) -> None:
        self.store = StoreState()
        self.store.keys.load((f"t/{n:04d}", b"", 0, 0, "", 1, 1) for n in range(keys))
        self.store.keys.finish_loading(index=1, floor=1, forgotten=0)
        self.catch_up: Callable[[], None] = lambda: None
        """Applies the leader's newer entries at a read barrier."""
        consensus = SimpleNamespace(
            is_leader=False, has_lease=False, leader="other", last_contact_ms=0,
            wait_until_readable=self._whole, barrier=self._barrier,
        )  # fmt: skip
        server = SimpleNamespace(
            state=self.store, consensus=consensus, contact=InContact(), is_loaded=True
        )
        self.reads = LocalReads(cast("StoreServer", server))

    async def _whole(self) -> None:
        """Return immediately, because no command is applied in steps here."""

    async def _barrier(self, *, by_lease: bool) -> None:
        self.catch_up()

    def write(self, key: str, value: bytes) -> None:
        index = max(1, self.store.index) + 1
        self.store.apply(index, encode_command(KvSet(key, value, 0), wall_ms=1))

    def query(
        self, prefix: str, index: int = 0, wait_s: float = 60.0, *, name: str = "kv.list"
    ) -> asyncio.Task[ReadResult]:
        return asyncio.create_task(
            self.reads.answer(
                QUERIES[name](prefix), mode=ConsistencyMode.STALE, index=index, wait_s=wait_s,
            )
        )  # fmt: skip
