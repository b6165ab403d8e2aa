"""Applies the catalog view's suspected nodes to the pools of instances that DNS has chosen."""

from collections.abc import Callable, Collection

from dnsserver.instances import CacheValidity
from dnsserver.pool import ServicePool
from dnsserver.suspects import without_nodes
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView


class SuspectFilter:
    """Omits the instances on suspected nodes, and caches the result until the pool changes."""

    def __init__(
        self,
        view: CatalogView,
        invalidate: Callable[[Collection[ServiceRow]], None],
        *,
        is_enabled: bool,
    ) -> None:
        """`invalidate` must discard the cached responses that may have the given instances."""
        self._view, self._invalidate = view, invalidate
        self.names: set[str] = set()
        """The suspected nodes. Always empty while the filter is disabled."""
        self._results: dict[ServicePool, tuple[CacheValidity, ServicePool]] = {}
        self.reconfigure(is_enabled=is_enabled)
        view.suspects.listen(self._on_change)

    def reconfigure(self, *, is_enabled: bool) -> None:
        """Enable or disable the filter. The caller must discard cached responses."""
        self._is_enabled = is_enabled
        self._results.clear()
        self.names.clear()
        if is_enabled:
            self.names.update(self._view.suspects.names)

    def apply(self, pool: ServicePool) -> ServicePool:
        """Return `pool`, which must be local, without the instances on suspected nodes.

        The pool is returned unchanged if more than half of its instances are suspected.
        """
        if not self.names:
            return pool
        stamp, result = self._results.get(pool, (None, pool))
        if stamp is not pool.stamp:
            result = without_nodes(pool, self.names)
            if pool.is_reused:
                self._results[pool] = pool.stamp, result
        return result

    def _on_change(self, name: str) -> None:
        if not self._is_enabled:
            return
        (self.names.add if name in self._view.suspects.names else self.names.discard)(name)
        self._results.clear()
        if (node := self._view.node(name)) is not None:
            self._invalidate(node.services.values())
