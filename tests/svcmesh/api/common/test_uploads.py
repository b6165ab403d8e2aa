"""The size limit of uploaded snapshots and journals."""

import asyncio
from urllib.parse import urlsplit

import pytest

from svcmesh.catalog.external.set_aside import IMPORT_BYTES_MAX
from tests.svcmesh.api.client import serving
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
