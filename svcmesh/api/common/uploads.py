"""Stores a large request body in a file, without blocking the event loop."""

from functools import partial
from typing import IO, Final

from svcmesh.api.components import Call
from svcmesh.lib.loop.threads import in_thread
from svcmesh.net.http.messages import ApiError

WRITE_CHUNK_BYTES: Final = 1024 * 1024
"""How much of an upload is buffered before each disk write."""


async def receive_upload(call: Call, file: IO[bytes], *, what: str, bytes_max: int) -> None:
    """Write the request body to `file` and rewind it. `what` names the body in an error."""
    too_large = partial(
        ApiError, 413, f"The {what} is larger than {bytes_max} bytes", bound="snapshot"
    )
    if int(call.request.headers.get("content-length") or 0) > bytes_max:
        raise too_large()
    size_bytes, buffer = 0, bytearray()
    async for chunk in call.request.chunks():
        size_bytes += len(chunk)
        if size_bytes > bytes_max:
            raise too_large()
        buffer += chunk
        if len(buffer) >= WRITE_CHUNK_BYTES:
            # Batch writes, because a thread handoff per small chunk costs more than the write.
            await in_thread(partial(file.write, buffer))
            buffer = bytearray()
    file.write(buffer)
    file.seek(0)
