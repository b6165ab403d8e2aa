"""Catalog fields that the previous release cannot read, in a cluster that is being upgraded."""

import urllib.error
from pathlib import Path

import pytest

from tests.interop.processes import Svcmesh, killed_on_exit, wait_until
from tests.interop.releases import earlier_release

pytestmark = pytest.mark.interop

CATALOG_VERSION_1 = "764f5b0f"
"""A commit whose agents know no named ports, socket paths or localities."""
PORTS = [{"Name": "http", "Port": 8080, "Default": True}]
EU = {"Region": "eu", "Zone": "eu-a"}
CONFIG = """
locality { region = "eu" zone = "eu-a" }
service {
  name = "web"
  ports = [{ name = "http" port = 8080 default = true }]
  connect { native = true }
}
service { name = "db" port = 5432 }
"""


def test_older_agent_reads_configured_fields_and_blocks_registering_them(tmp_path: Path) -> None:
    tree = earlier_release(CATALOG_VERSION_1, tmp_path)
    new = Svcmesh("new", "127.0.8.1", tmp_path, "-server", "-bootstrap", "-hcl", CONFIG)
    join = ("-retry-join", new.address, "-retry-interval", "1s")
    old = Svcmesh("old", "127.0.8.2", tmp_path, *join, tree=tree)

    def register() -> bool:
        body = {"Name": "api", "Ports": PORTS}
        try:
            new.http("/v1/agent/service/register", method="PUT", body=body)
        except urllib.error.HTTPError as error:
            error.close()
            return False
        return True

    with killed_on_exit(new):
        with killed_on_exit(old):
            new.wait_until_up()
            old.wait_until_up()
            for path, port in (("connect/web", 8080), ("service/db", 5432)):
                wait_until(lambda path=path: old.http(f"/v1/health/{path}"), what=path)
                assert old.http(f"/v1/health/{path}")[0]["Service"]["Port"] == port
            assert not register()
            old.terminate()
        upgraded = Svcmesh("old", old.address, tmp_path, *join)
        with killed_on_exit(upgraded):
            upgraded.wait_until_up()
            upgraded.wait_until_synced()
            wait_until(register, what="named ports are accepted")
            wait_until(lambda: upgraded.http("/v1/health/service/api"), what="the new service")
            (found,) = upgraded.http("/v1/health/service/api")
            assert (found["Service"]["Ports"], found["Service"]["Locality"]) == (PORTS, EU)
            assert found["Node"]["Locality"] == EU
            assert new.http("/v1/agent/service/db")["Locality"] == EU
