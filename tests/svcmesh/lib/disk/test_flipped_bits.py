"""Damage that leaves a file well-formed does not change keys, tokens or intentions unnoticed."""

from contextlib import suppress

import msgspec
import pytest

from gossip import Keyring
from svcmesh.acl import agent_tokens
from svcmesh.acl.token_sync import NOTHING
from svcmesh.cluster.common.keyring import PoolKeyring
from svcmesh.cluster.common.peers import WAN_FILES
from svcmesh.config import load_config
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh import replica
from svcmesh.mesh.records import Intention, pack_records


def flipping(disk, name):
    """Yield once for each byte of a file, with one bit of that byte flipped."""
    content = disk.data_dir.load(name, bytes)
    for at, byte in enumerate(content):
        disk.data_dir.commit({name: content[:at] + bytes([byte ^ 1]) + content[at + 1 :]})
        yield at


async def test_agent_tokens_are_unchanged_or_prevent_the_start():
    disk = GroupCommitter(DataDir(None))
    config = load_config({"dev": True, "hcl": ["acl { enable_token_persistence = true }"]}, []).acl
    await agent_tokens.AgentTokenStore(config, disk).put(agent_tokens.TokenKind.DEFAULT, "narrow")
    assert agent_tokens.AgentTokenStore(config, disk).default == "narrow"
    for at in flipping(disk, agent_tokens.FILE):
        with suppress(StorageError):
            assert agent_tokens.AgentTokenStore(config, disk).default == "narrow", at


async def test_replica_of_the_intentions_is_discarded():
    disk, deny = GroupCommitter(DataDir(None)), Intention("1", "web", "db", "deny")
    update = replica.MeshUpdate((1, 1), True, pack_records([deny]), [])
    await replica.MeshReplica(None, disk).apply_untrusted(msgspec.msgpack.encode(update))
    assert replica.MeshReplica(None, disk).table.intentions() == [deny]
    for at in flipping(disk, replica.FILE):
        assert replica.MeshReplica(None, disk).revision == NOTHING, at


@pytest.mark.parametrize("content", [b"[]", b'["AAAA"]', b"null", None])
@pytest.mark.parametrize("lan_keys", [None, Keyring([b"L" * 16])])
def test_pool_falls_back_neither_to_plaintext_nor_to_the_lan_key(content, lan_keys):
    disk, key = GroupCommitter(DataDir(None)), b"W" * 16

    def start(configured):
        return PoolKeyring(
            disk, WAN_FILES, configured, setting="encrypt_wan", default=lan_keys, is_persisted=True
        )

    start(key)
    disk.data_dir.commit({WAN_FILES.keyring: content})
    with pytest.raises(StorageError, match=r"remote\.keyring is .* set encrypt_wan"):
        start(None)
    disk.data_dir.commit({WAN_FILES.keyring: None})
    assert start(key).keys.primary == key
