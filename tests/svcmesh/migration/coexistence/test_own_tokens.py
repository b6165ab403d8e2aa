"""Re-resolving the agent's own tokens at the store cutover."""

import asyncio

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.resolver import AclResolver
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.svcmesh.api.test_permissions import Tokens


def test_nobody_is_shown_less_while_they_are_judged_anew() -> None:
    async def main() -> None:
        tokens = AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))
        judge, told = (
            AclResolver(tokens, Tokens({"anonymous": ""}), node_name="n1"),
            list[Authorizer | None](),
        )
        judge.listen(lambda: told.append(judge.by_default))
        await judge.look()
        known = judge.by_default
        assert known is not None
        judge.forget_own()
        # DNS then waits instead of returning an empty result.
        assert judge.by_default is None
        await judge.look()
        assert told == [known, None, known]

    asyncio.run(main())
