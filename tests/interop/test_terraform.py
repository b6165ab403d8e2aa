"""OpenTofu with the Consul provider and state backend, configured as in the manual."""

import json

import pytest

from tests.interop.manual import snippet
from tests.interop.sandbox import (
    FOLDER,
    MANAGEMENT_TOKEN,
    conda_prefix,
    run_command,
    sandboxed,
    start_server,
)

pytestmark = pytest.mark.interop

RESOURCES = """
resource "consul_keys" "app" {
  key {
    path   = "app/greeting"
    value  = "hello"
    delete = true
  }
}
resource "consul_acl_policy" "app" {
  name  = "app"
  rules = "key_prefix \\"app/\\" { policy = \\"read\\" }"
}
resource "consul_acl_token" "app" {
  policies = [consul_acl_policy.app.name]
}
resource "consul_node" "db" {
  name    = "external"
  address = "192.0.2.9"
}
resource "consul_service" "db" {
  name = "db"
  node = consul_node.db.name
  port = 5432
  tags = ["primary", "eu"]
}
resource "consul_prepared_query" "db" {
  name    = "nearest-db"
  service = consul_service.db.name
  near    = "_agent"
}
resource "consul_config_entry_service_defaults" "db" {
  name     = "db"
  protocol = "tcp"
  expose { checks = false }
  mesh_gateway { mode = "none" }
  transparent_proxy {
    dialed_directly        = false
    outbound_listener_port = 0
  }
}
resource "consul_config_entry_service_intentions" "db" {
  name = "db"
  sources {
    name       = "web"
    action     = "allow"
    type       = "consul"
    precedence = 9
  }
  sources {
    name       = "api"
    action     = "deny"
    type       = "consul"
    precedence = 9
  }
}
"""


@sandboxed
def test_plan_is_empty_after_apply() -> None:
    plugins = conda_prefix("tofu") / "plugins"
    provider = next(plugins.glob("*/hashicorp/consul"), None)
    if provider is None:
        pytest.skip("terraform-provider-consul is not installed")
    server = start_server("connect { enabled = true }")
    source = str(provider.relative_to(plugins))
    manual = snippet("Terraform", server.address).replace("hashicorp/consul", source)
    (FOLDER / "main.tf").write_text(manual + RESOURCES)

    # With -plugin-dir, no registry is contacted.
    run_command("tofu", "init", "-no-color", f"-plugin-dir={plugins}")
    run_command("tofu", "apply", "-no-color", "-auto-approve")
    assert "No changes." in run_command("tofu", "plan", "-no-color", "-detailed-exitcode")

    assert run_command("svcmesh", "kv", "get", "app/greeting") == "hello\n"
    state = json.loads(run_command("svcmesh", "kv", "get", "terraform/state"))
    assert len(state["resources"]) == RESOURCES.count("resource ")
    run_command("tofu", "destroy", "-no-color", "-auto-approve")
    assert server.http("/v1/catalog/service/db", token=MANAGEMENT_TOKEN) == []
