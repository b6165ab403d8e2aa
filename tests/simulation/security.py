"""Sets up hosts as `svcmesh init` does: with gossip encryption, TLS, ACLs and replication."""

import os
from base64 import b64encode
from functools import partial
from uuid import uuid4

from svcmesh.acl.records import ANONYMOUS
from svcmesh.config.settings.acl import AclConfig
from svcmesh.net.tls.cluster_ca import create_cluster_ca

PRIMARY = "dc1"
POLICIES = {
    "discovery": 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }',
    "replication": 'acl = "write" operator = "write"',
}


class Security:
    def __init__(self, cluster):
        self._cluster = cluster
        self.management_token, self._replication_token = str(uuid4()), str(uuid4())
        self.keys = {pool: b64encode(os.urandom(32)).decode() for pool in ("dc1", "dc2", "wan")}
        self._ca_file = cluster.directory / "ca.pem"
        self._ca_key_file = cluster.directory / "ca-key.pem"
        ca = create_cluster_ca()
        self._ca_file.write_bytes(ca.certificate)
        self._ca_key_file.touch(0o600)
        self._ca_key_file.write_bytes(ca.key)

    def enroll(self, node):
        """Give a stopped host its settings and its agent token."""
        secret = str(uuid4())
        node.token = self.management_token
        node.settings = _merge(self._settings(node, secret), node.settings)
        node.settings.pop("bootstrap_expect", None)
        running = [other for other in self._cluster.servers(node.datacenter) if other.is_running]
        if running:
            self._create_agent_token(running[0], node, secret)
            return
        # The first server of a datacenter runs once with `bootstrap`.
        settings = node.settings
        node.settings = settings | {"bootstrap": True, "retry_join": []}
        node.start()
        self._cluster.wait_until(lambda: node.http("GET", "status/leader", token="").json)
        if node.datacenter == PRIMARY:
            self._bootstrap_acls(node)
        else:
            status = partial(node.http, "GET", "acl/replication", token="")
            self._cluster.wait_until(lambda: status().json["ReplicatedIndex"])
        self._cluster.wait_until(lambda: node.http("GET", "connect/ca/roots").status == 200)
        self._create_agent_token(node, node, secret)
        node.stop()
        node.settings = settings

    def configure(self, node):
        """Give a host the same settings as an operator would by hand, without any local token."""
        node.token = self.management_token
        node.settings = _merge(self._settings(node, self.management_token), node.settings)

    def _settings(self, node, agent_token):
        acl = {"enabled": True, "default_policy": "deny", "enable_token_persistence": True}
        # `compare` also runs earlier commits, which reject the settings that they do not have.
        if hasattr(AclConfig, "restrict_envoy_config"):
            acl["restrict_envoy_config"] = True
        acl["tokens"] = {"agent": agent_token}
        settings = {
            "primary_datacenter": PRIMARY,
            "encrypt": self.keys[node.datacenter],
            "ca_file": str(self._ca_file),
            "verify_outgoing": True,
            "verify_server_hostname": True,
            "acl": acl,
        }
        if not node.is_server:
            return settings | {"leave_on_terminate": False, "auto_encrypt": {"tls": True}}
        if node.datacenter != PRIMARY:
            acl["enable_token_replication"] = True
            acl["tokens"]["replication"] = self._replication_token
        return settings | {
            "encrypt_wan": self.keys["wan"],
            "ca_key_file": str(self._ca_key_file),
            "verify_incoming": True,
            "auto_encrypt": {"allow_tls": True},
        }

    def _bootstrap_acls(self, server):
        server.put("acl/bootstrap", {"BootstrapSecret": self.management_token})
        for name, rules in POLICIES.items():
            server.put("acl/policy", {"Name": name, "Rules": rules})
        server.put(f"acl/token/{ANONYMOUS}", {"Policies": [{"Name": "discovery"}]})
        token = {"SecretID": self._replication_token, "Policies": [{"Name": "replication"}]}
        server.put("acl/token", token)

    def _create_agent_token(self, server, node, secret):
        identity = {"NodeName": node.node_name, "Datacenter": node.datacenter}
        token = {"SecretID": secret, "NodeIdentities": [identity], "Local": True}
        self._cluster.wait_until(lambda: server.http("PUT", "acl/token", token).status == 200)


def _merge(defaults, overrides):
    return defaults | {
        name: _merge(defaults.get(name, {}), value) if isinstance(value, dict) else value
        for name, value in overrides.items()
    }
