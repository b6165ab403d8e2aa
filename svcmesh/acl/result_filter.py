"""What of the catalog somebody may see: tests of its rows.

An instance is seen by who may read its service and its node, and so is a check.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Any, Final, TypeVar

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.catalog.view.change_log import Change
from svcmesh.catalog.view.queries import QueryRow
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow

T = TypeVar("T")

_SAMPLE_ROWS: Final = 1000


class ResultFilter:
    """The tests for one answer; it knows afterwards whether something was left out.

    A test is None where there is nothing to leave out.
    """

    def __init__(self, rights: Authorizer) -> None:
        self._rights = rights
        self._sees_nodes = rights.reads_all(Resource.NODE)
        self._sees_services = rights.reads_all(Resource.SERVICE)
        self.has_hidden = False

    @property
    def nodes(self) -> Callable[[NodeRow], bool] | None:
        """Whether a node is seen."""
        return None if self._sees_nodes else lambda row: self.node(row.name)

    @property
    def instances(self) -> Callable[[ServiceRow], bool] | None:
        """Whether an instance is seen."""
        if self._sees_nodes and self._sees_services:
            return None
        return lambda row: self.service(row.record.name) and self.node(row.node.name)

    @property
    def checks(self) -> Callable[[CheckRow], bool] | None:
        """Whether a check is seen."""
        if self._sees_nodes and self._sees_services:
            return None
        return lambda row: self.service(row.record.service_name) and self.node(row.node.name)

    @property
    def queries(self) -> Callable[[QueryRow], bool] | None:
        """Whether a prepared query is seen; the id of one without a name is a secret."""
        if self._rights.allows(Resource.ACL, AccessLevel.WRITE):
            return None
        return lambda row: (
            row.name_key is not None and self.may_read(Resource.QUERY, row.record.name)
        )

    def named(
        self, resource: Resource, name_of: Callable[[Any], str]
    ) -> Callable[[Any], bool] | None:
        """Whether something else is seen, by the name that it is known by."""
        if self._rights.reads_all(resource):
            return None
        return lambda one: self.may_read(resource, name_of(one))

    def change(self, one: Change) -> bool:
        """Whether a change is seen."""
        return self.node(one.node) and self.service(one.service)

    def by_service(self, found: Mapping[str, T]) -> Mapping[str, T]:
        """What is known of services that are seen, by their names."""
        if self._sees_services:
            return found
        return {name: value for name, value in found.items() if self.service(name)}

    def node(self, name: str) -> bool:
        """Whether a node of this name is seen."""
        return self._sees_nodes or self.may_read(Resource.NODE, name)

    def service(self, name: str) -> bool:
        """Whether a service of this name is seen; a check of a node has none."""
        return self._sees_services or not name or self.may_read(Resource.SERVICE, name)

    def missing_for(self, row: ServiceRow) -> RequiredAccess:
        """What it takes to see an instance that is not seen."""
        if not self.service(row.record.name):
            return RequiredAccess(Resource.SERVICE, AccessLevel.READ, row.record.name)
        return RequiredAccess(Resource.NODE, AccessLevel.READ, row.node.name)

    def missing_for_all(self, rows: Iterable[ServiceRow]) -> RequiredAccess | None:
        """Return a missing permission if ACLs hide all of these instances, else None.

        The result is only used for diagnostics, so a sample of the rows is enough.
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
        """Whether anything else is; what is not counts as left out."""
        if self._rights.allows(resource, AccessLevel.READ, name):
            return True
        self.has_hidden = True
        return False
