"""Reads of the catalog: blocking queries, and answers that are kept while they hold.

An endpoint says which topics its answer depends on and how to build it. An answer is kept, in a
bounded cache, and sent again as long as the index of its topics is the same; queries that differ
only in what they waited for get the same one. A long answer is built once for all who want it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Final

from msgspec import Struct

from svcmesh.api.common.authorization import filtered_header, is_still_let_in, judge_again
from svcmesh.api.common.parameters import ReadOptions, read_options
from svcmesh.api.common.readiness import contact, whole_catalog
from svcmesh.api.components import Call
from svcmesh.catalog.view.topics import COORDINATES, Topic
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.loop.time_slicing import if_short, in_turns
from svcmesh.net.http.blocking import BlockingQueries, Waiter
from svcmesh.net.http.cache import CachedResponse, Question, ResponseCache, Topics, question_of
from svcmesh.net.http.encoding import JSON_HEADERS
from svcmesh.net.http.lists import Fragments, encode
from svcmesh.net.http.messages import Answer, Response, awaited
from svcmesh.net.http.responses import COMPRESS_INLINE_BYTES_MAX, packed, packed_long
from svcmesh.net.http.singleflight import SingleFlight

DIRECT_BYTES_MAX: Final = 64 * 1024
"""A longer answer is written by each waiting query itself, which waits for a slow reader."""


CACHED: Final = {"X-Cache": "HIT", "Age": "0"}


def read_headers(call: Call, options: ReadOptions, index: int) -> dict[str, str]:
    """What an answer of the catalog says of itself."""
    return {
        "X-Consul-Effective-Consistency": options.consistency,
        "X-Consul-Index": str(index),
        **contact(call).headers,
        **(CACHED if options.is_cached else {}),
    }


class Read(Struct, frozen=True):
    """What an endpoint answers, made when it is due."""

    topics: tuple[Topic, ...]
    build: Callable[[], object]
    """The answer as a JSON value, `lists.Rows` or `lists.IncrementalJson`. It may raise `ApiError`."""
    is_kept: bool = True
    """False: the answer also depends on what no topic tells of, and is built every time."""


Endpoint = Callable[[Call], Read]


class ReadService:
    """Answers reads; owns the waiting queries and the kept answers of one HTTP server."""

    def __init__(self, view: CatalogView, kept: ResponseCache, rng: Random) -> None:
        """`rng` spreads the ends of waiting times."""
        self._view, self._kept, self._rng = view, kept, rng
        self.waiting = BlockingQueries(view, self._ready)
        """Also for who waits for something else."""
        self._fragments = Fragments()
        view.listen(lambda rows, _: self._fragments.forget(rows))
        self._long = SingleFlight[Response]()

    def close(self) -> None:
        """Answer all waiting queries now."""
        self.waiting.close()

    def answer(self, call: Call, endpoint: Endpoint) -> Answer | Awaitable[Answer]:
        """Wait if the query asks for it, then build the answer.

        Raises:
            ApiError: The query or the endpoint refuses, now or later.
        """
        options = read_options(call)
        read = endpoint(call)
        if not options.index or not self.waiting.is_known(read.topics, options.index):
            return self.build(call, options, read)
        spread_s = self._rng.uniform(0, options.wait_s / 16)
        ends_at = asyncio.get_running_loop().time() + options.wait_s + spread_s
        query = _BlockingQuery(self, call, endpoint, options, read.topics, ends_at)
        self.waiting.add(query)
        return query

    def build(self, call: Call, options: ReadOptions, read: Read) -> Answer | Awaitable[Answer]:
        """The answer as it is now, or as soon as the catalog is whole.

        Raises:
            ApiError: The endpoint's; NotReadyError.
        """
        readiness = call.parts.readiness
        if not readiness.is_ready:
            return self._build_when_whole(call, options, read)
        # Taken before building: a change in between makes the answer newer than it says.
        index = self._view.topic_index(read.topics)
        topics, made_at, question = read.topics, index, None
        is_kept = read.is_kept and not readiness.is_alone
        if "near" in call.params:
            # Who waits does not hear of these.
            topics = (*topics, COORDINATES)
            made_at = self._view.topic_index(topics)
            # In the same words another data center asks for what is near to an agent there.
            is_kept = is_kept and call.origin is None
        if is_kept:
            question = question_of(call.request)
            if (kept := self._kept.get(question)) is not None:
                return kept.response
            if (making := self._long.find((question, made_at))) is not None:
                return making

        def respond(body: bytes, more: Mapping[str, str]) -> Response:
            headers = {
                **JSON_HEADERS,
                **read_headers(call, options, index),
                **more,
                **filtered_header(call),
            }
            response = Response(body, headers)
            if question is not None:
                self._kept.put(question, CachedResponse(topics, made_at, response))
            return response

        steps = encode(read.build(), pretty="pretty" in call.params, fragments=self._fragments)
        body = if_short(steps)
        if body is not None and len(body) <= COMPRESS_INLINE_BYTES_MAX:
            return respond(*packed(call, body))

        async def finish() -> Response:
            return respond(
                *await packed_long(call, await in_turns(steps) if body is None else body)
            )

        return finish() if question is None else self._long.get((question, made_at), None, finish)

    async def _build_when_whole(self, call: Call, options: ReadOptions, read: Read) -> Answer:
        await whole_catalog(call)
        return await awaited(self.build(call, options, read))

    def _ready(self, question: Question) -> CachedResponse | None:
        kept = self._kept.get(question)
        return kept if kept is not None and len(kept.response.body) <= DIRECT_BYTES_MAX else None


class _BlockingQuery(Waiter):
    """A read that waits, and is then answered as if it had just been asked."""

    __slots__ = ("_call", "_endpoint", "_options", "_reads")

    def __init__(
        self,
        reads: ReadService,
        call: Call,
        endpoint: Endpoint,
        options: ReadOptions,
        topics: Topics,
        deadline_at: float,
    ) -> None:
        super().__init__(
            call.request, question_of(call.request), topics, options.index, deadline_at
        )
        self._reads, self._call, self._endpoint, self._options = reads, call, endpoint, options

    def is_let_in(self) -> bool:
        """Whether the token may still do what it could."""
        return is_still_let_in(self._call)

    def go_on(self) -> None:
        """Answer the waiting request."""
        self.settle_by(self._answer)

    async def _answer(self) -> Answer:
        await judge_again(self._call)
        read = self._endpoint(self._call)
        return await awaited(self._reads.build(self._call, self._options, read))
