"""Makes the HTTP API forward requests to Consul servers."""

from collections.abc import Awaitable, Mapping

from svcmesh.config.settings.consul import ConsulConfig
from svcmesh.migration.coexistence.coexistence import Coexistence
from svcmesh.net.http.messages import Answer, Handle, Request


class ConsulUpstream:
    """Implements `svcmesh.api.extensions.Upstream` with Consul's HTTP API."""

    def __init__(self, guest: Coexistence, config: ConsulConfig) -> None:
        self._coexistence, self._active_store = guest, guest.counting
        self.datacenters = guest.datacenters
        # This stays true after the cutover, because a rollback registers with Consul again.
        self.needs_registration_tokens = config.is_guest

    @property
    def is_authoritative(self) -> bool:
        return not self._active_store.is_ours

    def forward(
        self,
        request: Request,
        path: str,
        params: Mapping[str, list[str]],
        secret: str,
        handle_locally: Handle,
    ) -> Awaitable[Answer] | None:
        return self._coexistence.passing.take(request, path, params, secret, handle_locally)

    def stats(self) -> Mapping[str, Mapping[str, int]]:
        counters = self._coexistence.counters()
        return {"guest": counters} if counters else {}
