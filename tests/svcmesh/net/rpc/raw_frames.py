"""Builds RPC frames by hand, and records those that a connection writes."""

import asyncio
import struct

import msgpack


def frame(*parts: object) -> bytes:
    packed = msgpack.packb(list(parts))
    return struct.pack(">I", len(packed)) + packed


async def repeat(count: object, _: float) -> bytes:
    assert isinstance(count, int)
    return b"x" * count


class Recorder(asyncio.Transport):
    """A fake transport that records the written bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.closed = False
        self.written = bytearray()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written += data

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    abort = close

    def resume_reading(self) -> None:
        """Do nothing."""

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        assert high is not None

    def get_extra_info(self, name: str, default: object = None) -> object:
        return default
