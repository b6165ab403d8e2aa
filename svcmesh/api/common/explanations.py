"""Creates the explainer of DNS responses for a request."""

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.acl.denials import PermissiveAuthorizer
from svcmesh.api.components import Call
from svcmesh.routing.explanation import DnsExplainer, DnsRules


def dns_explainer(call: Call) -> DnsExplainer:
    """Return an explainer of this agent's DNS responses to the host that sent the request.

    It uses the agent's ACL token for DNS, whose permissions may differ from the caller's. The
    handler must hide the instances that the caller cannot read.
    """
    components = call.components
    is_own_catalog = not uses_consul_catalog(call)
    omits_suspects = is_own_catalog and components.config.dns.omit_suspected_nodes
    rules = DnsRules(
        _dns_authorizer(call),
        components.view.suspects.names if omits_suspects else (),
        follows_policies=is_own_catalog,
    )
    return DnsExplainer(components.view, components.router, rules, call.request.remote)


def uses_consul_catalog(call: Call) -> bool:
    """Return True if DNS answers from Consul's catalog, as it does in coexistence mode."""
    upstream = call.components.upstream
    return upstream is not None and upstream.is_authoritative


def _dns_authorizer(call: Call) -> Authorizer | None:
    resolver = call.components.acl_resolver
    authorizer = EVERYTHING if resolver is None else resolver.dns.authorizer
    # A permissive authorizer allows every read, and each check could record a denial.
    return EVERYTHING if isinstance(authorizer, PermissiveAuthorizer) else authorizer
