"""Reads from a shared file that may be closed concurrently."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from svcmesh.lib.disk import reading
from svcmesh.lib.disk.reading import read_at


def test_read_is_unaffected_by_close_and_descriptor_reuse(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "one").write_bytes(b"one file")
    (tmp_path / "other").write_bytes(b"the other")
    file = (tmp_path / "one").open("rb")
    number = file.fileno()

    async def late(call: Callable[[], bytes]) -> bytes:
        file.close()
        with (tmp_path / "other").open("rb") as other:
            assert other.fileno() == number
            return call()

    monkeypatch.setattr(reading, "in_thread", late)
    before = len(os.listdir("/proc/self/fd"))
    assert asyncio.run(read_at(file, 4, 100)) == b"file"
    assert len(os.listdir("/proc/self/fd")) == before - 1


def test_readers_do_not_disturb_each_other(tmp_path: Path) -> None:
    (tmp_path / "f").write_bytes(bytes(range(100)))

    async def main() -> list[bytes]:
        with (tmp_path / "f").open("rb") as file:
            return await asyncio.gather(*[read_at(file, at, 10) for at in range(0, 110, 10)])

    assert b"".join(asyncio.run(main())) == bytes(range(100))
