"""Two Vault servers that use svcmesh for storage and leader election, as in the manual."""

import json
import urllib.request
from typing import Any

import pytest

from tests.interop.manual import snippets
from tests.interop.processes import Child, Svcmesh, fetch, require_program, wait_until
from tests.interop.sandbox import (
    DEFAULT_DENY,
    FOLDER,
    MANAGEMENT_TOKEN,
    create_token,
    sandboxed,
    start_server,
)

pytestmark = pytest.mark.interop


class VaultHost:
    """A Vault server and its client agent, on one loopback address."""

    def __init__(self, name: str, address: str, acl_token: str) -> None:
        self.address = address
        _, storage, agent_settings = snippets("Vault", address)
        flags = ("-retry-join=127.0.0.1", f"-hcl={DEFAULT_DENY}", f"-hcl={agent_settings}")
        self.agent = Svcmesh(name, address, FOLDER, *flags)
        wait_until(
            lambda: self.agent.http("/v1/session/list", token=acl_token) is not None,
            what=f"{name} reaches the server",
        )
        config = FOLDER / f"{name}.hcl"
        config.write_text(f"""
            {storage.replace("TOKEN", acl_token)}
            api_addr = "http://{address}:8200"
            disable_mlock = true
            listener "tcp" {{
              address = "{address}:8200"
              tls_disable = true
            }}
        """)
        self.vault = Child(["vault", "server", f"-config={config}"], FOLDER / f"vault-{name}.log")
        wait_until(lambda: self.call("sys/seal-status"), what=f"Vault on {name} responds")

    def call(self, path: str, body: object = None, *, token: str = "") -> Any:  # JSON
        """Send a request to Vault: a POST if it has a body, and otherwise a GET."""
        request = urllib.request.Request(
            f"http://{self.address}:8200/v1/{path}",
            data=None if body is None else json.dumps(body).encode(),
            headers={"X-Vault-Token": token},
        )
        return json.loads(fetch(request) or "null")

    def wait_until_active(self, server: Svcmesh) -> None:
        """Wait until this Vault is the leader, and the only healthy instance tagged as active."""

        def active() -> list[str]:
            found = server.http(
                "/v1/health/service/vault?tag=active&passing", token=MANAGEMENT_TOKEN
            )
            return [entry["Service"]["Address"] for entry in found]

        # The endpoint returns an error status unless Vault is active.
        wait_until(lambda: self.call("sys/health"), what="Vault is active", every_s=0.5)
        wait_until(lambda: active() == [self.address], what=lambda: f"registered: {active()}")


@sandboxed
def test_standby_takes_over_with_all_secrets_when_the_active_host_dies() -> None:
    require_program("vault")
    server = start_server()
    acl_token = create_token(server, "vault", snippets("Vault", server.address)[0])
    first = VaultHost("first", "127.0.0.2", acl_token)
    second = VaultHost("second", "127.0.0.3", acl_token)
    keys = first.call("sys/init", {"secret_shares": 1, "secret_threshold": 1})
    unseal, root = {"key": keys["keys"][0]}, keys["root_token"]
    first.call("sys/unseal", unseal)
    first.wait_until_active(server)
    second.call("sys/unseal", unseal)
    first.call("sys/mounts/secret", {"type": "kv"}, token=root)
    first.call("secret/db", {"password": "swordfish"}, token=root)
    assert not second.call("sys/leader")["is_self"]

    first.vault.kill()
    first.agent.kill()

    second.wait_until_active(server)
    assert second.call("secret/db", token=root)["data"] == {"password": "swordfish"}
    second.call("secret/db", {"password": "changed"}, token=root)
    assert second.call("secret/db", token=root)["data"] == {"password": "changed"}
