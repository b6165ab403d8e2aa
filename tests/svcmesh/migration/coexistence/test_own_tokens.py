"""Re-resolving the agent's own tokens at the store cutover."""

import asyncio

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import Authorizer
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.acl_fakes import Tokens


def test_default_authorizer_is_unset_while_tokens_are_resolved_again() -> None:
    async def main() -> None:
        tokens = AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))
        resolver, seen = (
            new_acl_resolver(tokens, Tokens({"anonymous": ""}), node_name="n1"),
            list[Authorizer | None](),
        )
        resolver.listen(lambda: seen.append(resolver.default_authorizer))
        await resolver.refresh()
        known = resolver.default_authorizer
        assert known is not None
        resolver.invalidate_agent_tokens()
        # DNS then waits instead of returning an empty result.
        assert resolver.default_authorizer is None
        await resolver.refresh()
        assert seen == [known, None, known]

    asyncio.run(main())
