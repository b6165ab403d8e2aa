"""Creates the explainer of DNS responses for a request."""

from msgspec.structs import replace

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.denials import PermissiveAuthorizer
from svcmesh.acl.resolver import UNKNOWN, AclUnavailableError, UnknownTokenError
from svcmesh.api.components import Call
from svcmesh.catalog.records import QueryRecord
from svcmesh.net.http.messages import ApiError
from svcmesh.queries.prepared import resolve_query_token
from svcmesh.queries.selection import omits_suspects
from svcmesh.routing.explanation import DnsExplainer, DnsRules


def dns_explainer(call: Call, *, follows_policies: bool = True) -> DnsExplainer:
    """Return an explainer of this agent's DNS responses to the host that sent the request.

    It uses the agent's ACL token for DNS, whose permissions may differ from the caller's. The
    handler must hide the instances that the caller cannot read.
    """
    return _explainer(call, _dns_rules(call, follows_policies=follows_policies))


async def query_explainer(call: Call, query: QueryRecord) -> DnsExplainer:
    """Return an explainer that uses the prepared query's own token if it has one, as DNS does."""
    rules, resolver = _dns_rules(call, follows_policies=False), call.components.acl_resolver
    if not omits_suspects(query):
        rules = replace(rules, omits_suspects=False)
    if query.token and resolver is not None:
        try:
            authorizer = _without_denials((await resolve_query_token(query, resolver)).authorizer)
        except UnknownTokenError, AclUnavailableError:
            authorizer = None
        rules = replace(rules, authorizer=authorizer, credential="the prepared query's ACL token")
    return _explainer(call, rules)


def _explainer(call: Call, rules: DnsRules) -> DnsExplainer:
    return DnsExplainer(call.components.view, call.components.router, rules, call.request.remote)


def _dns_rules(call: Call, *, follows_policies: bool) -> DnsRules:
    components = call.components
    is_own_catalog = not uses_consul_catalog(call)
    return DnsRules(
        _dns_authorizer(call),
        omits_suspects=is_own_catalog and components.config.dns.omit_suspected_nodes,
        follows_policies=follows_policies and is_own_catalog,
    )


def uses_consul_catalog(call: Call) -> bool:
    """Return True if DNS answers from Consul's catalog, as it does in coexistence mode."""
    upstream = call.components.upstream
    return upstream is not None and upstream.is_authoritative


def require_own_catalog(call: Call) -> None:
    """Raise a 404 error in coexistence mode, where this agent's catalog lacks Consul's hosts."""
    if uses_consul_catalog(call):
        raise ApiError(404, "In coexistence mode, the services are in Consul's catalog")


def has_discovery(call: Call) -> bool:
    """Return True if DNS answers from this agent's complete catalog, which peers keep current."""
    readiness, resolver = call.components.readiness, call.components.acl_resolver
    if readiness.refusal:
        return False
    if resolver is not None and resolver.dns.authorizer in (None, UNKNOWN.authorizer):
        return False
    return readiness.is_ready and readiness.is_whole and not uses_consul_catalog(call)


def _dns_authorizer(call: Call) -> Authorizer | None:
    resolver = call.components.acl_resolver
    return EVERYTHING if resolver is None else _without_denials(resolver.dns.authorizer)


def _without_denials(authorizer: Authorizer | None) -> Authorizer | None:
    # A permissive authorizer allows every read, and each check could record a denial.
    return EVERYTHING if isinstance(authorizer, PermissiveAuthorizer) else authorizer
