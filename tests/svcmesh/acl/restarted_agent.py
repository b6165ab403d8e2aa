"""An agent that starts with saved tokens."""

from contextlib import asynccontextmanager

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.rpc_methods import AuthorizedRpc
from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.api.common.authorization import require
from svcmesh.api.common.endpoints import DcForwarding
from svcmesh.api.common.permissions import KNOWN
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.token_context import TOKEN
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.acl_fakes import agent_with_acls
from tests.svcmesh.api.direct import DirectApi
from tests.svcmesh.integrations.xds.envoy import Envoy
from tests.svcmesh.store.restarted import create, restarted

SECRET = Envoy().token
UNRELATED = create("other")


@asynccontextmanager
async def restarted_agent(acl="", **resolver_options):
    """Yield a server that accepts `SECRET` from its commit hint, and its agent."""
    async with restarted(committed=[create(SECRET)]) as server:
        agent = agent_with_acls(server.source, acl)
        agent.acl_resolver = new_acl_resolver(
            agent.acl_resolver.tokens,
            server.source,
            node_name="n1",
            is_provisional=lambda: server.consensus.is_catching_up,
            provisional=server.source,
            **resolver_options,
        )
        await server.hinted_acls.settle()
        yield server, agent


async def status_of(agent, wait, *, method="GET", path="/test", token=SECRET):
    """Request an endpoint that checks a permission itself, and then awaits `wait`."""

    async def handler(call):
        require(call, Resource.NODE, AccessLevel.READ)
        return await wait() or Response(b"", {})

    api = DirectApi(agent)
    api.endpoints.add(method, path, handler, KNOWN, DcForwarding.LOCAL)
    return (await api.call(method, path, token=token)).status


class Read(AuthorizedRpc[str], frozen=True):
    METHOD = "test"


class Write(Read, frozen=True):
    IS_WRITE = True


async def call_rpc(agent, methods, request):
    """Return the response, or the code of the error."""
    TOKEN.set(SECRET)
    handler = authorized_methods(methods, agent.acl_resolver).calls[request.METHOD]
    try:
        return await handler(request.body(), 1.0)
    except RpcError as error:
        return error.code
