"""Request parameters and results for executing prepared queries."""

from dataclasses import KW_ONLY, dataclass

from svcmesh.client import arguments
from svcmesh.client.errors import InvalidResponseError
from svcmesh.client.instances import Instance, Json, read_instances


@dataclass(frozen=True, slots=True)
class PreparedQuery:
    """Identifies a prepared query to execute, with options for the execution."""

    name: str
    """The query's name or ID, or a name that matches a query template."""
    _: KW_ONLY
    limit: int = 0
    """Maximum number of instances to return. 0 means no limit."""
    near: str = ""
    """Sort by distance from this node, `_agent` or `_ip`. Overrides the query's own setting."""
    datacenter: str = ""
    """The datacenter that stores the query. Empty means the agent's datacenter."""

    def __post_init__(self) -> None:
        arguments.check_fields(
            self,
            name=arguments.nonempty_text,
            limit=lambda name, value: arguments.integer(name, value or 0),
            near=arguments.optional_text,
            datacenter=arguments.optional_text,
        )

    def parameters(self) -> list[tuple[str, str]]:
        """Return the URL query parameters for `/v1/query/NAME/execute`."""
        limit = str(self.limit) if self.limit else ""
        given = (("limit", limit), ("near", self.near), ("dc", self.datacenter))
        return [(name, value) for name, value in given if value]


@dataclass(frozen=True, kw_only=True, slots=True)
class QueryOutcome:
    """The result of executing a prepared query."""

    instances: tuple[Instance, ...]
    """In the order that the query returned them: shuffled, or nearest first."""
    service: str
    datacenter: str
    """The datacenter that the instances are in."""
    failovers: int
    """How many other datacenters were tried because the first had no matching instance."""


def read_outcome(response: Json) -> QueryOutcome:
    """Parse a `/v1/query/NAME/execute` response.

    Raises:
        InvalidResponseError: The response is malformed.
    """
    try:
        return QueryOutcome(
            instances=read_instances(response["Nodes"] or []),
            service=str(response["Service"]),
            datacenter=str(response["Datacenter"]),
            failovers=int(response["Failovers"]),
        )
    except (TypeError, KeyError, ValueError) as error:
        raise InvalidResponseError(
            f"agent response is not a prepared query result: {error!r}"
        ) from error
