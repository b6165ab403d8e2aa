"""A prepared query of another datacenter, with real agents and dig."""

import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.interop.processes import (
    PATIENCE_S,
    Svcmesh,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

SERVER = ("-server", "-bootstrap-expect=1")


@pytest.fixture(scope="module")
def datacenters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Svcmesh, ...]]:
    """Yield a server and a client agent in dc1 and a server in dc2, once they are federated."""
    folder = tmp_path_factory.mktemp("queries")
    local = Svcmesh("a1", "127.0.45.1", folder, *SERVER)
    join = ("-retry-join=127.0.45.1", "-retry-interval=1s")
    client = Svcmesh("a2", "127.0.45.2", folder, *join)
    wan = ("-datacenter=dc2", "-retry-join-wan=127.0.45.1", "-retry-interval-wan=1s")
    remote = Svcmesh("b1", "127.0.46.1", folder, *SERVER, *wan)
    with running(local, client, remote):
        wait_until(
            lambda: client.http("/v1/catalog/datacenters") == ["dc1", "dc2"],
            what="two datacenters",
        )
        yield local, client, remote


def test_remote_query_is_resolved_by_its_dns_name(
    datacenters: tuple[Svcmesh, ...],
) -> None:
    remote = datacenters[2]
    dig = require_program("dig")
    remote.register(Name="only-there", Port=83)
    body = {"Name": "theirs", "Service": {"Service": "only-there"}, "DNS": {"TTL": "7s"}}
    remote.http("/v1/query", method="POST", body=body)
    command = [dig, "@127.0.45.2", "-p", "8600", "+noall", "+answer"]

    def answer() -> str:
        return subprocess.run(
            [*command, "theirs.query.dc2.svcmesh", "SRV"],
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        ).stdout

    expected = r"\s7\s+IN\s+SRV\s+1 1 83 b1\.node\.dc2\.svcmesh\."
    wait_until(lambda: re.search(expected, answer()), what=answer)
