"""Names from other datacenters are cached only while the DNS token keeps its permissions."""

from unittest.mock import Mock

import pytest

from dnsserver import PendingLookup
from svcmesh.acl.agent_tokens import AgentTokenStore, TokenKind
from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.dns.server import DnsRuntime
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.api.fakes import config
from tests.svcmesh.dns.remote_datacenter import BLUE, A, RemoteDatacenter, cached_count, web


@pytest.mark.parametrize("change", ["token is replaced", "token is deleted", "rules are removed"])
async def test_remote_names_are_discarded_when_the_dns_token_changes(change: str) -> None:
    settings, tokens = config(), Tokens({"all": "service:r:* node:r:*", "none": ""})
    own = AgentTokenStore(settings.acl, GroupCommitter(DataDir(None)))
    resolver = new_acl_resolver(own, tokens, node_name="n1")
    await resolver.set_agent_token(TokenKind.DNS, "all")
    node = LocalNode("n1", A, "dc1", epoch=1, index_start=1, expects_peers=False)
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    dns = DnsRuntime(
        settings,
        catalog,
        Mock(),
        RemoteDatacenter(),
        Mock(),
        resolver,
        external=None,
        observer=None,
    )
    try:
        assert await web(dns.others) == [BLUE]
        await resolver.refresh()
        assert cached_count(dns.others) == 1
        if change == "token is replaced":
            await resolver.set_agent_token(TokenKind.DNS, "none")
        else:
            del tokens.by_secret["all"]
            if change == "rules are removed":
                tokens.by_secret["all"] = ResolvedToken("of-all", Authorizer(()))
            await resolver.refresh()
        assert isinstance(dns.others.service("dc2", "web", None), PendingLookup)
    finally:
        await dns.close()
