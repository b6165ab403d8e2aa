"""ACL replication: the primary datacenter's tokens work in a secondary, even during an outage."""

import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from svcmesh.agent import acl_replication
from tests.interop.processes import Svcmesh, fetch, killed_on_exit, wait_until
from tests.interop.test_tls import SVCMESH, run_tls

pytestmark = pytest.mark.interop

MANAGEMENT = "a0000000-0000-4000-8000-00000000aaaa"
ONE, TWO, CLIENT = "127.0.88.1", "127.0.88.2", "127.0.88.3"
CONFIGURATION = """
ca_file = "{folder}/consul-agent-ca.pem"
cert_file = "{folder}/{dc}-server-consul-0.pem"
key_file = "{folder}/{dc}-server-consul-0-key.pem"
verify_outgoing = true
datacenter = "{dc}"
primary_datacenter = "dc1"
retry_interval = "1s"
retry_interval_wan = "1s"
connect {{ enabled = true }}
acl {{
  enabled = true
  default_policy = "deny"
  enable_token_replication = true
  tokens {{ {tokens} agent = "{secret}" }}
}}
"""


class World:
    """One server in each of two datacenters, and a client agent in the secondary."""

    def __init__(self, folder: Path) -> None:
        run_tls(SVCMESH, folder, "ca", "create")
        self._folder = folder
        only = ("-server", "-bootstrap-expect=1")
        self.one = self._start("one", ONE, "dc1", "master", *only)
        self.two = self._start("two", TWO, "dc2", "replication", *only, f"-retry-join-wan={ONE}")
        self.client = self._start("client", CLIENT, "dc2", "", f"-retry-join={TWO}")
        self.all = (self.one, self.two, self.client)

    def _start(self, name: str, address: str, dc: str, token: str, *flags: str) -> Svcmesh:
        if not (self._folder / f"{dc}-server-consul-0.pem").exists():
            run_tls(SVCMESH, self._folder, "cert", "create", "-server", f"-dc={dc}")
        file = self._folder / f"{name}.hcl"
        tokens = f'{token} = "{MANAGEMENT}"\n' if token else ""
        file.write_text(
            CONFIGURATION.format(folder=self._folder, dc=dc, tokens=tokens, secret=MANAGEMENT)
        )
        return Svcmesh(name, address, self._folder, *flags, "-config-file", str(file))


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    found = World(tmp_path_factory.mktemp("agents"))
    with killed_on_exit(*found.all):
        wait_until(
            lambda: is_replicated(found),
            what=lambda: f"ACLs are replicated\n{found.two.output()[-3000:]}",
        )
        yield found


def is_replicated(world: World) -> bool:
    try:
        return status(world.client, MANAGEMENT, path="/v1/acl/tokens") == 200
    except OSError:
        return False


def status(agent: Svcmesh, token: str, *, path: str = "/v1/agent/self") -> int:
    try:
        agent.http(path, token=token)
    except urllib.error.HTTPError as error:
        return error.code
    return 200


def until_everywhere(world: World, condition: Callable[[Svcmesh], bool], what: str) -> None:
    """Wait until `condition` is true for every agent."""
    wait_until(lambda: all(map(condition, world.all)), what=what)


def make_token(agent: Svcmesh, **fields: object) -> dict[str, str]:
    body = {"Policies": [{"Name": "global-management"}], **fields}
    made: dict[str, str] = agent.http("/v1/acl/token", method="PUT", body=body, token=MANAGEMENT)
    return made


def test_global_token_is_valid_and_revoked_in_both_datacenters(world: World) -> None:
    token = make_token(world.client)
    secret = token["SecretID"]
    until_everywhere(world, lambda one: status(one, secret) == 200, "all know the token")
    there = "/v1/catalog/nodes?dc="
    assert [status(world.client, secret, path=there + dc) for dc in ("dc1", "dc2")] == [200, 200]
    world.one.http(f"/v1/acl/token/{token['AccessorID']}", method="DELETE", token=MANAGEMENT)
    until_everywhere(world, lambda one: status(one, secret) == 403, "token denied")
    assert [status(world.client, secret, path=there + dc) for dc in ("dc1", "dc2")] == [403, 403]


@pytest.mark.parametrize("sender", ["one", "two", "client"])
def test_global_write_may_name_the_secondary_datacenter(world: World, sender: str) -> None:
    agent, body = getattr(world, sender), {"Name": f"from-{sender}"}
    policy = agent.http("/v1/acl/policy?dc=dc2", method="PUT", body=body, token=MANAGEMENT)
    assert status(world.one, MANAGEMENT, path=f"/v1/acl/policy/{policy['ID']}") == 200


def test_restore_in_the_secondary_does_not_undo_changes_in_the_primary(world: World) -> None:
    intention = "/v1/connect/intentions/exact?source=web&destination=db"

    def set_action(action: str) -> None:
        world.one.http(intention, method="PUT", body={"Action": action}, token=MANAGEMENT)

    def replicated() -> tuple[str, int]:
        return world.two.http(intention, token=MANAGEMENT)["Action"], status(world.two, secret)

    def snapshot(method: str, content: bytes | None = None) -> bytes:
        url, headers = f"http://{TWO}:8500/v1/snapshot", {"X-Consul-Token": MANAGEMENT}
        return fetch(urllib.request.Request(url, content, headers, method=method))

    token = make_token(world.one)
    secret = token["SecretID"]
    set_action("allow")
    wait_until(lambda: replicated() == ("allow", 200), what="the first changes are replicated")
    saved = snapshot("GET")
    set_action("deny")
    world.one.http(f"/v1/acl/token/{token['AccessorID']}", method="DELETE", token=MANAGEMENT)
    wait_until(lambda: replicated() == ("deny", 403), what="the later changes are replicated")
    snapshot("PUT", saved)
    # Without a restart, ACL replication would catch up only when its blocking query times out.
    within_s = acl_replication.WAIT_S * 0.75
    wait_until(lambda: replicated() == ("deny", 403), what="a new replication", within_s=within_s)


def test_only_global_writes_fail_while_the_primary_datacenter_is_down(world: World) -> None:
    secret = make_token(world.one)["SecretID"]
    until_everywhere(world, lambda one: status(one, secret) == 200, "all know the token")
    world.one.kill()
    assert [status(one, secret) for one in (world.two, world.client)] == [200, 200]
    assert status(world.client, "b0000000-0000-4000-8000-00000000bbbb") == 403
    # Local tokens are created in the secondary datacenter. Global tokens need the primary.
    assert status(world.client, make_token(world.client, Local=True)["SecretID"]) == 200
    with pytest.raises(urllib.error.HTTPError) as refused:
        make_token(world.client)
    assert refused.value.code == 500
    assert "dc1" in refused.value.read().decode()
