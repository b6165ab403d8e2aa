"""Changing the agent's own tokens at runtime."""

from svcmesh.acl.agent_tokens import AgentTokenStore, TokenKind
from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.builders import new_acl_resolver
from tests.svcmesh.api.fakes import config
from tests.svcmesh.api.test_permissions import Tokens


async def test_agent_token_is_in_effect_as_soon_as_it_is_set() -> None:
    own = AgentTokenStore(config().acl, GroupCommitter(DataDir(None)))
    resolver = new_acl_resolver(own, Tokens({"reader": "key:r:k", "nothing": ""}), node_name="n1")
    for secret, may_read in (("reader", True), ("nothing", False)):
        await resolver.set_agent_token(TokenKind.DEFAULT, secret)
        assert resolver.default_authorizer.allows(Resource.KEY, AccessLevel.READ, "k") is may_read
