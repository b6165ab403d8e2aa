"""ACL checks for changes to local services and checks (`service:write` or `node:write`)."""

from msgspec.structs import replace

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.catalog_permissions import envoy_config_permissions, service_permissions
from svcmesh.api.common.authorization import given_secret, require, require_all
from svcmesh.api.components import Call
from svcmesh.services.definitions.checks import Alias, CheckDefinition
from svcmesh.services.definitions.services import ServiceDefinition


def require_service_write(
    call: Call, service_id: str, new: ServiceDefinition | None = None
) -> None:
    """Require write permission on the local service `service_id` and its replacement `new`.

    A service that does not exist needs no permission. The checks of `new` also require write
    permission on the current owners of their IDs, and read permission on their alias targets.

    Raises:
        ApiError: 403 if a permission is missing.
    """
    if (existing := call.components.local.running.owner(service_id)) is not None:
        require_all(call, service_permissions(existing))
    if new is not None:
        require_all(call, service_permissions(new.record))
        require_all(call, envoy_config_permissions(new.record, call.components.config.acl))
        for check in new.checks:
            # The check ID may currently belong to a different service or to the node.
            require_check_write(call, check.id)
            _require_alias_target_read(call, check)


def require_check_write(call: Call, check_id: str, new: CheckDefinition | None = None) -> None:
    """Require write permission on the owners of the local check `check_id` and its replacement.

    An owner is a service or the node. A check that does not exist needs no permission. If the
    replacement `new` is an alias check, its target must also be readable.

    Raises:
        ApiError: 403 if a permission is missing.
    """
    table = call.components.local.running.table
    if check_id in table:
        _require_owner_write(call, table[check_id].definition.service_id)
    if new is not None:
        _require_owner_write(call, new.service_id)
        _require_alias_target_read(call, new)


def with_token[D: (ServiceDefinition, CheckDefinition)](call: Call, definition: D) -> D:
    """Return `definition` with the ACL token to store with it, which is usually none.

    A token is stored only if the upstream (Consul, in coexistence mode) needs it. The request's
    token then takes precedence over the one in `definition`.
    """
    upstream = call.components.upstream
    if upstream is not None and upstream.needs_registration_tokens:
        return replace(definition, token=given_secret(call) or definition.token)
    return definition.without_tokens()


def _require_alias_target_read(call: Call, check: CheckDefinition) -> None:
    """Require read permission on an alias check's target, whose health the alias reveals."""
    alias = check.source
    if not isinstance(alias, Alias):
        return
    node = call.components.view.node(alias.node or call.components.config.node_name)
    if alias.node:
        require(call, Resource.NODE, AccessLevel.READ, alias.node if node is None else node.name)
    if alias.service_id:
        row = None if node is None else node.services.get(alias.service_id)
        local = None if alias.node else call.components.local.running.services.get(alias.service_id)
        name = (
            local.name
            if local is not None
            else alias.service_id
            if row is None
            else row.record.name
        )
        require(call, Resource.SERVICE, AccessLevel.READ, name)


def _require_owner_write(call: Call, service_id: str) -> None:
    if call.components.local.running.owner(service_id) is not None:
        require_service_write(call, service_id)
    else:
        require(call, Resource.NODE, AccessLevel.WRITE, call.components.config.node_name)
