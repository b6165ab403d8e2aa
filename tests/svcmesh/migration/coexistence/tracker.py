"""A fake tracker of the active store, and a response from Consul."""

from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from tests.svcmesh.migration.coexistence.consul import FakeRequest, FakeResponse


class FakeTracker(ActiveStoreTracker):
    """A tracker whose active store the test sets directly."""

    def __init__(self, current: ActiveStore = ActiveStore.CONSUL) -> None:
        super().__init__(current)

    def become(self, now: ActiveStore) -> None:
        self._set_current(now)


async def fine(request: FakeRequest) -> FakeResponse:
    return FakeResponse(b"from Consul", headers={"X-Consul-Index": "7"})
