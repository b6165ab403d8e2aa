"""Sends the requests of a member list sync, and matches them with their responses.

They are direct gossip messages instead of RPCs, so that changing a member list needs the gossip
key. Messages from non-members are ignored, which keeps out a host that has moved to another pool.
"""

import asyncio
import logging
from collections.abc import Callable
from itertools import count
from typing import Final, cast

from gossip.serf.events import Member, UserPayloadReceived
from gossip.types import MemberName
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.lan.member_sync.messages import (
    Envelope,
    Request,
    Response,
    decode_untrusted,
    encode,
)
from svcmesh.lib.loop.callbacks import resolve_future

logger = logging.getLogger("agent.serf")


DATAGRAM_S: Final = 0.1
"""A request without a response after this time is repeated by TCP."""
TIMEOUT_S: Final = 3.0


class Channel:
    def __init__(self, pool: GossipPool, respond: Callable[[Member, Request], Response]) -> None:
        """`respond` handles a peer's request, and may be called twice for it."""
        self._pool, self._respond = pool, respond
        self._ids = count()
        self._pending: dict[tuple[MemberName, int, type], asyncio.Future[Response]] = {}
        """The awaited responses, by peer name, request ID and response type."""

    async def call[R: Response](self, peer: Member, request: Request, response_type: type[R]) -> R:
        """Return a peer's response to a request, or raise `TimeoutError`."""
        request_id = next(self._ids)
        key, payload = (peer.name, request_id, response_type), self._encode(request_id, request)
        response = self._pending[key] = asyncio.get_running_loop().create_future()
        try:
            for by_stream, wait_s in ((False, DATAGRAM_S), (True, TIMEOUT_S)):
                self._pool.send_payload(peer.address, payload, by_stream)
                await asyncio.wait([response], timeout=wait_s)
                if response.done():
                    return cast("R", response.result())
        finally:
            del self._pending[key]
        raise TimeoutError

    def receive(self, event: UserPayloadReceived) -> None:
        envelope = decode_untrusted(event.payload)
        if envelope is None:
            logger.debug("ignored a malformed member list message from %s", event.source)
            return
        peer, message = self._pool.gossip.member(envelope.sender), envelope.message
        if peer is None or peer.tags.get("id") != envelope.sender_id:
            logger.debug("ignored a member list message from the non-member %s", event.source)
        elif isinstance(message, Request):
            payload = self._encode(envelope.request_id, self._respond(peer, message))
            if event.reply is None:
                self._pool.send_payload(peer.address, payload)
            else:
                event.reply(payload)
        elif waiting := self._pending.get((peer.name, envelope.request_id, type(message))):
            resolve_future(waiting, message)

    def _encode(self, request_id: int, message: Request | Response) -> bytes:
        local = self._pool.gossip.local
        return encode(Envelope(local.name, local.tags["id"], request_id, message))
