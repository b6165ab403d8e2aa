"""A gateway mode in a configuration file is checked against the agent's datacenter."""

import pytest

from svcmesh.config import load_config
from svcmesh.errors import ConfigError

SERVICE = """
service {
  name = "web"
  connect { sidecar_service { proxy { upstreams = [{
    destination_name = "db", local_bind_port = 1, datacenter = "dc2"
    mesh_gateway { mode = "local" }
  }] } } }
}
"""


def test_gateway_mode_is_accepted_only_within_the_datacenter() -> None:
    assert load_config({"dev": True, "datacenter": "dc2", "hcl": SERVICE}, []).services
    with pytest.raises(ConfigError, match="upstream db in datacenter dc2"):
        load_config({"dev": True, "hcl": SERVICE}, [])
