"""A source of instances for the evaluation of a policy."""

from svcmesh.catalog.records import Locality
from svcmesh.cluster.wan.distances import OtherDatacenters
from svcmesh.routing.selectors import Client, Selector

IN_ZONE = Client("n1", Locality("eu", "a"))


class Source:
    """Returns instances by `SERVICE[@DATACENTER][ failing][ LEVEL]`. None means "fetch first"."""

    datacenter = "dc1"

    def __init__(self, results: dict[str, object], nearest: object = ()) -> None:
        if isinstance(nearest, list) or nearest == ():
            nearest = OtherDatacenters(nearest)
        self._results, self.nearest, self.asked = results, lambda: nearest, []

    def local(self, selector: Selector) -> object:
        return self.remote("", selector)

    def remote(self, datacenter: str, selector: Selector) -> object:
        name = f"{selector.service}@{datacenter}".rstrip("@")
        parts = [
            name,
            selector.includes_failing and "failing",
            selector.scope and selector.scope.level,
        ]
        self.asked.append(" ".join(filter(None, parts)))
        return self._results.get(self.asked[-1], [])
