"""Answers of other data centers, kept for a while: for who takes a cached one, and for outages.

Only answers about the catalog are kept, never those of the consistent store: whoever reads a lock
must not read an old one. What a client says of it is Consul's: `?cached`, and in `Cache-Control`
`max-age`, `must-revalidate` and `stale-if-error`. A kept answer says its age, and one that is given
because nobody can be reached says that too.
"""

from collections import OrderedDict
from collections.abc import Hashable
from http import HTTPStatus
from time import monotonic
from typing import Final

from msgspec import Struct

from svcmesh.api.common.parameters import cache_control
from svcmesh.api.components import Call
from svcmesh.net.http.messages import Response

FRESH_S: Final = 2.0
"""How old a cached answer may be if the client says nothing of it."""
KEPT_BYTES_MAX: Final = 8 * 1024 * 1024
ANSWER_BYTES_MAX: Final = 1024 * 1024
OVERHEAD_BYTES: Final = 2048

STALE_WARNING: Final = '111 svcmesh "the data center cannot be reached"'
"""RFC 7234, 5.5.2."""

Key = tuple[str, str, bool, Hashable]
"""Data center, target, whether the client takes gzip, and its token with what that may see now."""


class CachePolicy(Struct, frozen=True):
    """Which kept answers a client takes."""

    is_cached: bool
    """Whether any but a new one."""
    age_s_max: float
    stale_s_max: float
    """The same while nobody can be reached; 0: none."""


def freshness(call: Call) -> CachePolicy:
    """What a request says of it, and the configuration (`discovery_max_stale`).

    Raises:
        ApiError: 400, what it says cannot be read.
    """
    if "consistent" in call.params:
        return CachePolicy(is_cached=False, age_s_max=0.0, stale_s_max=0.0)
    said = cache_control(call)
    is_cached = "cached" in call.params
    age_s_max = said.get("max-age", FRESH_S)
    if "must-revalidate" in said:
        age_s_max = 0.0
    stale_s_max = call.parts.config.discovery_max_stale_s
    if is_cached:
        stale_s_max = max(stale_s_max, said.get("stale-if-error", 0.0))
    return CachePolicy(is_cached, age_s_max, stale_s_max)


class RemoteResponseCache:
    """Kept answers, the least recently used go first."""

    def __init__(self) -> None:
        self._kept: OrderedDict[Key, tuple[float, Response]] = OrderedDict()
        """And when they were asked for."""
        self._bytes = 0

    def fresh(self, key: Key, wanted: CachePolicy) -> Response | None:
        """The answer that a client takes without anybody being asked."""
        if not wanted.is_cached:
            return None
        return self._answer(key, wanted.age_s_max)

    def stale(self, key: Key, wanted: CachePolicy) -> Response | None:
        """The answer that a client takes while nobody can be asked."""
        response = self._answer(key, wanted.stale_s_max) if wanted.stale_s_max > 0 else None
        if response is not None:
            headers = response.headers
            headers["Warning"] = STALE_WARNING
            headers["X-Consul-KnownLeader"] = "false"
            headers["X-Consul-LastContact"] = str(int(headers["Age"]) * 1000)
            headers["X-Consul-Effective-Consistency"] = "stale"
        return response

    def clock(self) -> float:
        """For `keep`, before an answer is asked for."""
        return monotonic()

    def keep(
        self, key: Key, response: Response, wanted: CachePolicy, *, asked_at: float
    ) -> Response:
        """Keep a new answer; it, to send.

        One that was asked for earlier may come later, and is the older one all the same.
        """
        is_latest = asked_at >= self._kept.get(key, (asked_at, None))[0]
        if response.status == HTTPStatus.OK and _size(response) <= ANSWER_BYTES_MAX and is_latest:
            self._drop(key)
            self._kept[key] = (asked_at, _copy(response))
            self._bytes += _size(response)
            while self._bytes > KEPT_BYTES_MAX:
                self._drop(next(iter(self._kept)))
        # The other side says what its own cache did, which is none.
        response.headers.pop("Age", None)
        if wanted.is_cached:
            response.headers["X-Cache"] = "MISS"
        return response

    def _answer(self, key: Key, age_s_max: float) -> Response | None:
        at, kept = self._kept.get(key, (0.0, None))
        if kept is None:
            return None
        age_s = monotonic() - at
        if age_s > age_s_max:
            return None
        self._kept.move_to_end(key)
        response = _copy(kept)
        response.headers["X-Cache"] = "HIT"
        response.headers["Age"] = str(int(age_s))
        return response

    def _drop(self, key: Key) -> None:
        _, kept = self._kept.pop(key, (0.0, None))
        if kept is not None:
            self._bytes -= _size(kept)


def _copy(response: Response) -> Response:
    return Response(response.body, {**response.headers}, response.status)


def _size(response: Response) -> int:
    return len(response.body) + OVERHEAD_BYTES
