"""Filters that hide catalog rows a token is not allowed to read.

A service instance or check is visible if the token can read both its service and its node.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Any, Final

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.denials import strict
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.catalog.records import DEFAULT_POLICY, InheritedPolicy, RoutingRecord
from svcmesh.catalog.view.queries import QueryRow
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow

_SAMPLE_ROWS: Final = 1000


def may_read_default_policy(authorizer: Authorizer) -> bool:
    """Return whether a token has `operator:read`, or `service:read` on any service."""
    reads_a_service = authorizer.allows_some(Resource.SERVICE, AccessLevel.READ, "")
    return reads_a_service or authorizer.allows(Resource.OPERATOR, AccessLevel.READ)


class ResultFilter:
    """ACL filters for one response. `has_hidden` records whether any row was filtered out.

    A predicate is None if the token can read every row.
    """

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self._sees_nodes = authorizer.reads_all(Resource.NODE)
        self._sees_services = authorizer.reads_all(Resource.SERVICE)
        self.has_hidden = False

    @property
    def nodes(self) -> Callable[[NodeRow], bool] | None:
        """A predicate for readable nodes, or None if all are readable."""
        return None if self._sees_nodes else lambda row: self.node(row.name)

    @property
    def instances(self) -> Callable[[ServiceRow], bool] | None:
        """A predicate for readable service instances, or None if all are readable."""
        if self._sees_nodes and self._sees_services:
            return None
        return lambda row: self.service(row.record.name) and self.node(row.node.name)

    @property
    def checks(self) -> Callable[[CheckRow], bool] | None:
        """A predicate for readable checks, or None if all are readable."""
        if self._sees_nodes and self._sees_services:
            return None
        return lambda row: self.service(row.record.service_name) and self.node(row.node.name)

    @property
    def queries(self) -> Callable[[QueryRow], bool] | None:
        """A predicate for readable prepared queries, or None if the token has `acl:write`.

        Unnamed queries require `acl:write`, because their IDs are secrets.
        """
        if strict(self._authorizer).allows(Resource.ACL, AccessLevel.WRITE):
            return None
        return lambda row: (
            row.name_key is not None and self.may_read(Resource.QUERY, row.record.name)
        )

    def named(
        self, resource: Resource, name_of: Callable[[Any], str]
    ) -> Callable[[Any], bool] | None:
        """Return a predicate for items whose `name_of` is readable, or None if all are readable."""
        if self._authorizer.reads_all(resource):
            return None
        return lambda item: self.may_read(resource, name_of(item))

    def change(self, change: Change) -> bool:
        """Return whether the token can read the node and service, or the query, of a change."""
        if change.what is ChangeKind.QUERY:
            if not change.text:
                # No rule can match an unnamed query.
                return strict(self._authorizer).allows(Resource.ACL, AccessLevel.READ)
            return self.may_read(Resource.QUERY, change.text)
        if change.what is ChangeKind.TALLY and change.service:
            # A tally includes the service's instances on all nodes.
            return self._all_nodes() and self.service(change.service)
        if change.what is ChangeKind.ROUTING:
            return self.service(change.service)
        return self.node(change.node) and self.service(change.service)

    def policy(self, policy: RoutingRecord) -> bool:
        """Return whether the token can read a routing policy's service, as written or lowercase.

        An inherited policy has no spelling of its own. The default concerns every service.
        """
        if self._sees_services:
            return True
        authorizer, read = self._authorizer, AccessLevel.READ
        if policy.id == DEFAULT_POLICY:
            return may_read_default_policy(authorizer) or self.service(policy.service)
        if isinstance(policy, InheritedPolicy):
            return authorizer.allows_any_spelling(Resource.SERVICE, read, policy.id)
        is_readable = authorizer.allows(Resource.SERVICE, read, policy.service.lower())
        return is_readable or self.service(policy.service)

    def by_service[T](self, found: Mapping[str, T]) -> Mapping[str, T]:
        """Filter a mapping keyed by service name down to the services that the token can read."""
        if self._sees_services:
            return found
        return {name: value for name, value in found.items() if self.service(name)}

    def node(self, name: str) -> bool:
        """Return whether the token can read the node with this name."""
        return self._sees_nodes or self.may_read(Resource.NODE, name)

    def _all_nodes(self) -> bool:
        if self._sees_nodes or self._authorizer.allows_tree(Resource.NODE, AccessLevel.READ, ""):
            return True
        self.has_hidden = True
        return False

    def service(self, name: str) -> bool:
        """Return whether the token can read this service. True for "" (node checks)."""
        return self._sees_services or not name or self.may_read(Resource.SERVICE, name)

    def missing_for(self, row: ServiceRow) -> RequiredAccess:
        """Return the permission that the token lacks to read a hidden service instance."""
        if not self.service(row.record.name):
            return RequiredAccess(Resource.SERVICE, AccessLevel.READ, row.record.name)
        return RequiredAccess(Resource.NODE, AccessLevel.READ, row.node.name)

    def missing_for_all(self, rows: Iterable[ServiceRow]) -> RequiredAccess | None:
        """Return a missing permission if ACLs hide all of these instances, else None.

        The result is for diagnostics, so at most `_SAMPLE_ROWS` instances are examined.
        """
        if (sees := self.instances) is None:
            return None
        hidden = None
        for row in islice((row for row in rows if row.node.is_shown), _SAMPLE_ROWS):
            if sees(row):
                return None
            hidden = row
        return None if hidden is None else self.missing_for(hidden)

    def may_read(self, resource: Resource, name: str = "") -> bool:
        """Return whether the token can read the named resource. If not, set `has_hidden`."""
        return self.note(self._authorizer.allows(resource, AccessLevel.READ, name))

    def note(self, is_readable: bool) -> bool:
        """Return `is_readable`, the decision on one row. If it is false, set `has_hidden`."""
        if not is_readable:
            self.has_hidden = True
        return is_readable
