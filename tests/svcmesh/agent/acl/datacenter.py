"""The ACL records of one datacenter."""

import asyncio
from collections.abc import Callable

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.records import Record, encode_record
from svcmesh.acl.resolver import AclResolver, ResolvedToken
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.store.state import ACCESS
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclSet
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.api.fake_store import FakeStoreParts
from tests.svcmesh.api.fakes import config

BEARERS = {"copier": ResolvedToken("c", EVERYTHING), "other": ResolvedToken("o", Authorizer(()))}


class Datacenter(FakeStoreParts):
    """A fake datacenter whose server is the leader."""

    @property
    def part(self) -> AclComponent:
        return self.state.part(AclComponent)

    tokens = part

    async def put(self, *records: Record) -> None:
        for record in records:
            before = self.part.find(type(record).__name__.lower(), record.id)
            seen = 0 if before is None else before.modify_index
            await self.write(AclSet(encode_record(record), seen))

    async def wait(
        self, has_changed: Callable[[AclComponent], bool], *, wait_s: float
    ) -> AclComponent:
        while not has_changed(self.part):
            changed = asyncio.Event()
            self.state.watch([ACCESS], changed.set)
            await changed.wait()
        return self.part

    def names(self) -> set[str]:
        return {getattr(one, "name", one.id) for one in self.part.every()}


def make_resolver(secret: str = "") -> AclResolver:
    """Return a resolver that knows two tokens and uses `secret` as its replication token."""
    settings = config(hcl=[f'acl {{ tokens {{ replication = "{secret}" }} }}'])
    tokens = Tokens({})
    tokens.by_secret = BEARERS
    return new_acl_resolver(
        AgentTokenStore(settings.acl, GroupCommitter(DataDir(None))), tokens, node_name="n1"
    )
