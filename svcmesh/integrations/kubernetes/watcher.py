"""Keeps one resource of a `Cluster` current: lists it, watches it, and retries after failures."""

import asyncio
import logging
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from svcmesh.integrations.kubernetes.api import ApiClient, ApiError
from svcmesh.integrations.kubernetes.cluster import Cluster
from svcmesh.integrations.kubernetes.objects import Resource
from svcmesh.lib.loop.backoff import retry_delays_s

logger = logging.getLogger("agent.kubernetes")

RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 2.0
RETRY_AFTER_S_MAX: Final = 60.0
"""The longest delay that the API server can ask for with `Retry-After`."""
OUTAGE_S_MIN: Final = 1.0
"""A shorter interruption, such as one dropped connection, is not reported."""
ESTABLISHED_S: Final = 0.25
"""A watch works once it has been open for this long. Errors can follow the status 200."""

_REJECTIONS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.TOO_MANY_REQUESTS)


class Watcher:
    """Applies one resource's changes to `cluster`, which keeps its content during an outage.

    `on_change` is called after the objects or `failure` may have changed.
    """

    def __init__(
        self, api: ApiClient, resource: Resource, cluster: Cluster, on_change: Callable[[], None]
    ) -> None:
        self.resource = resource
        self.failure = ""
        """The latest error during an outage. Empty while the resource is being updated."""
        self.lost_at: float | None = None
        """When the current interruption began, or None."""
        self._api, self._cluster, self._on_change = api, cluster, on_change
        self._loop = asyncio.get_running_loop()
        self._version: str | None = None
        """The resource version to watch from. None if the resource must be listed first."""
        self._delays_s = retry_delays_s(RETRY_S_MIN, RETRY_S_MAX)

    async def run(self) -> None:
        """List and watch until canceled."""
        while True:
            started_at = self._loop.time()
            try:
                await self._list_and_watch()
            except ApiError as error:
                self._handle_error(error)
                next_at = started_at + next(self._delays_s)
                asked_s = min(error.retry_after_s, RETRY_AFTER_S_MAX)
                await asyncio.sleep(max(asked_s, next_at - self._loop.time()))

    async def _list_and_watch(self) -> None:
        if self._version is None:
            objects, self._version = await self._api.list(self.resource)
            self._cluster.replace(self.resource, objects)
            self._on_change()
        async with self._api.watch(self.resource, self._version) as events:
            established = self._loop.call_later(ESTABLISHED_S, self._handle_established)
            try:
                async for event in events:
                    self._version = event.version
                    if (subject := event.subject) is not None:
                        new = None if event.is_deletion else subject
                        self._cluster.update(self.resource, subject.key, new)
                        self._on_change()
            finally:
                established.cancel()
        if self._loop.time() < established.when():
            raise ApiError("the API server ended the watch immediately")

    def _handle_established(self) -> None:
        self.lost_at = None
        self._delays_s = retry_delays_s(RETRY_S_MIN, RETRY_S_MAX)
        if self.failure:
            logger.info("watching %s again", self.resource.name)
            self.failure = ""
            self._on_change()

    def _handle_error(self, error: ApiError) -> None:
        # List again not only after 410 Gone. If etcd was restored from a backup during an outage,
        # the API server accepts a version from the future, and sends no events until it is reached.
        if error.status not in _REJECTIONS:
            self._version = None
        now = self._loop.time()
        if self.lost_at is None:
            self.lost_at = now - error.silent_s
        if now - self.lost_at >= OUTAGE_S_MIN:
            if not self.failure:
                logger.warning("cannot watch %s: %s", self.resource.name, error)
            self.failure = str(error)
            self._on_change()
