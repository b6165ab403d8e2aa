"""A fake agent with ACLs, whose tokens have the rules that a test gives."""

import json
from collections.abc import Callable, Mapping

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.resolver import AclUnavailableError, ResolvedToken
from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.client import Answer, Client
from tests.svcmesh.api.fakes import FakeAgent, config

ACCESS = {
    "r": AccessLevel.READ,
    "l": AccessLevel.LIST,
    "w": AccessLevel.WRITE,
    "-": AccessLevel.DENY,
}


def rules(text: str) -> list[Rule]:
    """Parse shorthand ACL rules: `key:w:a/*` is a prefix rule, and `key:w:a` an exact one."""
    found = []
    for rule in text.split():
        resource, access, name = f"{rule}:".split(":")[:3]
        is_prefix = name.endswith("*")
        found.append(Rule(Resource(resource), name.rstrip("*"), is_prefix, ACCESS[access]))
    return found


class Tokens:
    """A token source with rules by secret ID. Tokens in `slow` resolve only asynchronously."""

    def __init__(self, given: Mapping[str, str], slow: tuple[str, ...] = ()) -> None:
        self.by_secret = {
            secret: ResolvedToken(f"of-{secret}", Authorizer(rules(text)))
            for secret, text in given.items()
        }
        self.slow = slow
        self.is_unavailable = False

    def known(self, secret: str) -> ResolvedToken | None:
        return None if secret in self.slow else self.by_secret.get(secret)

    async def find(self, secret: str) -> ResolvedToken | None:
        if self.is_unavailable:
            raise AclUnavailableError
        return self.by_secret.get(secret)

    async def find_accessor(self, accessor: str) -> ResolvedToken | None:
        return next(
            (token for token in self.by_secret.values() if token.accessor == accessor), None
        )

    def secret_of(self, accessor: str) -> str | None:
        return accessor.removeprefix("of-")


def agent_with_acls(
    tokens: object, acl: str = "", recall: Callable[[str], ResolvedToken | None] = lambda _: None
) -> FakeAgent:
    settings = config(hcl=[f"acl {{ {acl} }}"])
    own = AgentTokenStore(settings.acl, GroupCommitter(DataDir(None)))
    return FakeAgent(
        settings, acl_resolver=new_acl_resolver(own, tokens, node_name="n1", recall=recall)
    )


def external(agent: FakeAgent, node: str, *services: str) -> None:
    owner = ExternalNode(node)
    agent.change(owner, NodeRecord(name=node, address="10.0.0.1", datacenter="dc1"))
    for service in services:
        agent.change(owner, ServiceRecord(id=service, name=service, port=1))
        agent.change(owner, CheckRecord(id=f"c-{service}", name="c", status="passing",
                                        service_id=service, service_name=service))  # fmt: skip


async def call_as(
    client: Client, secret: str, method: str, path: str, body: object = None
) -> Answer:
    data = body if isinstance(body, bytes) else None if body is None else json.dumps(body).encode()
    return await client.call(method, path, data=data, headers={"X-Consul-Token": secret})


# -- all routes -----------------------------------------------------------------------------------
