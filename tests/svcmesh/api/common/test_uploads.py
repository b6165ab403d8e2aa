"""The size limit of uploaded snapshots and journals."""

import asyncio
import io
from urllib.parse import urlsplit

import pytest

from svcmesh.api.common import uploads
from svcmesh.catalog.external.set_aside import IMPORT_BYTES_MAX
from svcmesh.net.http.messages import ApiError
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.direct import call_for
from tests.svcmesh.api.fakes import FakeAgent


@pytest.mark.parametrize(("excess", "status"), [(0, b"100"), (1, b"413")])
async def test_declared_length_is_checked_before_the_upload(excess: int, status: bytes) -> None:
    async with serving(FakeAgent()) as client:
        address = urlsplit(client.base)
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        writer.write(
            b"PUT /v1/catalog/import HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n"
            b"Content-Length: %d\r\n\r\n" % (IMPORT_BYTES_MAX + excess)
        )
        assert (await reader.readline()).split()[1] == status
        writer.close()
        await writer.wait_closed()


async def test_chunked_upload_is_written_as_it_arrives_up_to_the_limit(monkeypatch) -> None:
    async def receive(file: io.BytesIO, bytes_max: int) -> None:
        call = call_for(None)
        for chunk in b"ab", b"cd", b"e":
            call.request.feed_body(chunk)
        await uploads.receive_upload(call, file, what="snapshot", bytes_max=bytes_max)

    monkeypatch.setattr(uploads, "WRITE_CHUNK_BYTES", 4)
    await receive(file := io.BytesIO(), 5)
    assert file.read() == b"abcde"
    with pytest.raises(ApiError, match="larger than 4 bytes"):
        await receive(file := io.BytesIO(), 4)
    assert file.getvalue() == b"abcd"
