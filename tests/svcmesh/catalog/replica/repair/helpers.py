"""Small helpers that several test modules use."""

from msgspec.structs import replace

from tests.svcmesh.catalog.replica.rows import service
from tests.svcmesh.catalog.replica.scripted import page


def write(seq, writer="a", *, is_external=False, **fields):
    return replace(page(writer, seq, service(f"web{seq}"), is_external=is_external), **fields)
