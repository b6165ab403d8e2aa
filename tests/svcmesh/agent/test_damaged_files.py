"""Whichever file in `data_dir` is damaged, an agent refuses to start or permits no more."""

import asyncio
import re
import shutil
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from svcmesh.acl.agent_tokens import TokenKind
from svcmesh.agent.agent import Agent
from svcmesh.agent.membership import persistent_state
from svcmesh.config import load_config
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.services.persistence import REGISTRATIONS
from tests.support.patience import until
from tests.svcmesh.agent.acl_server import ADDRESS, ROOT
from tests.svcmesh.services.world import service, ttl

pytestmark = pytest.mark.slow

SETTINGS = f"""
connect {{ enabled = true }}
acl {{
  enabled = true, default_policy = "deny", enable_token_persistence = true
  tokens {{ master = "{ROOT}", default = "{ROOT}" }}
}}
"""
ESSENTIAL = {
    "acl-tokens.json",
    "raft/log",
    "raft/snapshot",
    "serf/local.keyring",
    "serf/remote.keyring",
}
DAMAGE = {
    "emptied": lambda content: b"",
    "halved": lambda content: content[: len(content) // 2],
    "overwritten": lambda content: content[:-9] + b"\xc1" * 9,
}


def documented_files():
    cells = re.findall(r"^\| (`.*?) \|", persistent_state.__doc__, re.M)
    return {*re.findall(r"`(.*?)`", " ".join(cells).replace("DATACENTER", "dc1"))}


@asynccontextmanager
async def running(root, is_server, *settings):
    role = "server = true, bootstrap = true" if is_server else "server = false"
    hcl = [SETTINGS, role, f'data_dir = "{root}"', *settings]
    config = load_config({"node": "n1", "bind": ADDRESS, "client": ADDRESS, "hcl": hcl}, [])
    async with AsyncExitStack() as stack:
        data_dir = DataDir(root, journaled=REGISTRATIONS)
        stack.callback(data_dir.close)
        agent = Agent(config, data_dir)
        stack.push_async_callback(agent.close)
        await agent.start()
        yield agent.parts


async def first_run(root, is_server):
    async with running(root, is_server, f'encrypt = "{"A" * 22}=="') as parts:
        if is_server:
            await until(lambda: parts.acl_resolver.known(ROOT))
        await parts._tokens.put(TokenKind.DEFAULT, "narrow")
        for name in ("dead", "drained", "gone"):
            await parts.local.register_service(service(name, 80))
        await parts.local.register_check(ttl("alive", "dead"))
        await parts.local.set_maintenance("drained", "new disk")
        await parts.local.deregister_service("gone")


async def permitted(root, is_server):
    """Start an agent. Return whether it encrypts, its default token, and its healthy instances."""
    async with running(root, is_server) as parts:
        local = parts.local.running
        healthy = [
            name
            for name in local.services
            if all(local.table[one].status != "critical" for one in local.check_ids(name))
        ]
        return parts.lan.pool.keys is not None, parts._tokens.default, healthy


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("is_server", [True, False], ids=["server", "client"])
def test_damaged_file_never_permits_more(tmp_path, is_server, damage):
    intact = tmp_path / "intact"
    asyncio.run(first_run(intact, is_server))
    files = {
        str(path.relative_to(intact)): path.read_bytes().rstrip(b"\0")
        for path in intact.rglob("*")
        if path.is_file()
    }
    assert {re.sub("/.*", "/", name) for name in files} <= documented_files()
    others = {name: b"not written in this test" for name in documented_files() if "/" not in name}
    for number, (name, content) in enumerate(sorted((others | files).items())):
        root = shutil.copytree(intact, tmp_path / str(number))
        (root / name).write_bytes(DAMAGE[damage](content))
        if name in ESSENTIAL:
            for _ in range(2):
                with pytest.raises(StorageError, match=f"{name}.* will not start"):
                    asyncio.run(permitted(root, is_server))
        else:
            assert asyncio.run(permitted(root, is_server)) == (True, "narrow", []), name
