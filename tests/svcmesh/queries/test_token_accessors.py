"""Rewriting of token secret IDs that older versions stored in prepared queries."""

import asyncio
from types import SimpleNamespace

import pytest

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.catalog.records import QueryRecord
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.queries.token_accessors import TokenAccessorRewriter
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.api.fakes import FakeAgent, FakeRecords


@pytest.mark.parametrize("is_lenient", [False, True])
def test_secret_id_in_a_query_is_replaced_by_the_accessor_id(is_lenient: bool) -> None:
    async def main() -> list[str]:
        agent = FakeAgent()
        records = FakeRecords(agent.view)
        for id_, token in (("1", "known"), ("2", "unknown"), ("3", ""), ("4", "accessor:x")):
            query = QueryRecord(id=id_, name=id_, claim=1, service="web", token=token)
            records.put_external("", query)
        agent_tokens = AgentTokenStore(agent.config.acl, GroupCommitter(DataDir(None)))
        acl = new_acl_resolver(
            agent_tokens, Tokens({"known": ""}), node_name="n1", is_lenient=lambda: is_lenient
        )
        catalog = SimpleNamespace(view=agent.view, amend_external=records.put_external)
        await TokenAccessorRewriter(catalog, acl, lambda: True).rewrite_all()
        return sorted(row.record.token for row in agent.view.queries)

    assert asyncio.run(main()) == ["", "accessor:of-known", "accessor:x", "unknown"]
