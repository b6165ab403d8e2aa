"""`/v1/snapshot`: the whole consistent store as one file, and back."""

import tempfile
from collections.abc import Collection
from functools import partial
from typing import IO, Final

from svcmesh.api.common.consistent import read_mode
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import check_datacenter, read_options
from svcmesh.api.common.permissions import ACL_WRITE
from svcmesh.api.common.readiness import contact_headers
from svcmesh.api.components import Call
from svcmesh.api.extensions import SnapshotConverter
from svcmesh.lib.loop.threads import in_thread
from svcmesh.net.http.encoding import BASE_HEADERS
from svcmesh.net.http.messages import ApiError, Response, Stream
from svcmesh.store.forwarding.archive import ArchiveError, SnapshotArchive

FILE_BYTES_MAX: Final = 4 * 1024 * 1024 * 1024
"""Of a file that is restored."""
WRITTEN_BYTES: Final = 1024 * 1024
"""To the disk at a time."""


def add_routes(endpoints: Endpoints) -> None:
    """Add this area's endpoints."""
    # It has all secrets in it.
    endpoints.add("GET", "/v1/snapshot", save, ACL_WRITE, DcForwarding.OURS)
    endpoints.add("PUT", "/v1/snapshot", restore, ACL_WRITE, DcForwarding.OURS)


async def save(call: Call) -> Stream:
    """The store as it is now, from the server that leads, or with `stale` from any."""
    check_datacenter(call)
    options = read_options(call)
    saved = await call.parts.store.snapshots.save(read_mode(options))
    headers = {
        **BASE_HEADERS,
        "Content-Type": "application/x-gzip",
        "X-Consul-Index": str(saved.index),
        **contact_headers(saved.has_leader, saved.last_contact_ms),
    }
    return Stream(saved.pieces, headers, saved.size_bytes)


async def restore(call: Call) -> Response:
    """Replace everything by what a file says, on all servers at one place in the log.

    If the snapshot had to be converted, the response lists what changed, one item per line.
    """
    check_datacenter(call)
    skipped, notes = call.params.get("skip", []), list[str]()
    try:
        with tempfile.TemporaryFile() as file:
            await _receive(call, file)
            convert = partial(_convert, call.parts.convert_snapshot, skipped, notes)
            await call.parts.store.snapshots.restore(file, convert)
    except OSError as error:
        raise ApiError(500, f"failed to keep the snapshot: {error.strerror}") from error
    return Response("".join(f"{note}\n" for note in notes).encode(), BASE_HEADERS)


async def _receive(call: Call, file: IO[bytes]) -> None:
    """Put the body into a file, which is at its beginning then."""
    size_bytes, ahead = 0, bytearray()
    async for part in call.request.pieces():
        size_bytes += len(part)
        if size_bytes > FILE_BYTES_MAX:
            text = f"The snapshot is larger than {FILE_BYTES_MAX} bytes"
            raise ApiError(413, text, bound="snapshot")
        ahead += part
        if len(ahead) >= WRITTEN_BYTES:
            # A thread for each small piece takes longer than the disk.
            await in_thread(partial(file.write, ahead))
            ahead = bytearray()
    file.write(ahead)
    file.seek(0)


def _convert(
    convert: SnapshotConverter, skipped: Collection[str], notes: list[str], given: SnapshotArchive
) -> SnapshotArchive:
    if given.meta.is_ours:
        if skipped:
            raise ArchiveError("skip is for snapshots of Consul's, and this is none")
        return given
    return convert(given, skipped, notes.append)
