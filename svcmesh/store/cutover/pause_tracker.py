"""Guests hear from the leader whose store counts, and tell it when they let requests wait.

One call does both, and is answered when there is news.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import Body, RpcError
from svcmesh.net.rpc.bodies import read_call_untrusted
from svcmesh.store.cutover.cutover_state import CutoverState
from svcmesh.store.forwarding.forwarder import REFUSED, Forwarder, for_rpc
from svcmesh.store.forwarding.local_reads import be_fresh, wait_for_news
from svcmesh.store.results import ConsistencyMode
from svcmesh.store.state import CommandKind
from svcmesh.store.state.component import COUNTS
from svcmesh.store.state.cutover_component import HELD, NEXT, CutoverComponent, CutoverPhase

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer

METHOD: Final = "counts.attend"
WAIT_S: Final = 10.0
"""So long a call without news may take."""
TIMEOUT_S: Final = WAIT_S + 3.0


class PauseTracker:
    """Asks on every agent; as the leader, has what guests have said."""

    def __init__(self, forwarder: Forwarder, server: "StoreServer | None") -> None:
        """`server` is what a server has of the store."""
        self._forwarder, self._server = forwarder, server
        self.on_held: Callable[[str, int], None] = lambda _guest, _edition: None
        """Told which guest lets requests wait, and as of which edition."""

    async def ask(
        self, guest: str, known: CutoverState, *, is_held: bool, hops: int = 0
    ) -> CutoverState:
        """The word of our log, as soon as it is another than `known`; after a while in any case.

        `is_held`: requests wait at the guest as `known` says, and none is under way at Consul.

        Raises:
            NoLeaderError: Nobody can say.
            SvcmeshError: A server answered with something else.
        """
        server = self._server
        if server is not None and server.consensus.is_leader:
            return await self._answer(server, guest, known, is_held=is_held)
        told = await self._forwarder.call(
            METHOD, guest, known.pack(), is_held, hops=hops, timeout_s=TIMEOUT_S
        )
        try:
            return CutoverState.unpack(str(told))
        except ValueError as error:
            raise SvcmeshError(f"a server answered with something else: {error}") from error

    async def _answer(
        self, server: "StoreServer", guest: str, known: CutoverState, *, is_held: bool
    ) -> CutoverState:
        await be_fresh(server, ConsistencyMode.DEFAULT)
        counting = server.state.part(CutoverComponent)
        if known.phase is CutoverPhase.FORCED and known.edition > counting.edition:
            await self._obey(server, counting)
        if is_held:
            self.on_held(guest, known.edition)
        # Who has still to let requests wait asks again when they do.
        if is_held or known.phase not in HELD:
            await wait_for_news(server, COUNTS, lambda: _said(counting) != known, WAIT_S)
        return _said(counting)

    @staticmethod
    async def _obey(server: "StoreServer", counting: CutoverComponent) -> None:
        """A person has said that Consul's store counts, while nobody could have it in our log.

        Raises:
            NoLeaderError, OutcomeUnknownError: Whoever leads is asked again.
        """
        if CutoverPhase.FORCED in NEXT[counting.phase]:
            body = [counting.edition, CutoverPhase.FORCED.value]
            # Refused: somebody else has just done it.
            await server.commands.propose(CommandKind.COUNTS_SET, body)

    async def handle(self, body: Body, _: float) -> object:
        """`counts.attend`: [guest, word, whether requests wait, hops]; answers a word."""
        guest, text, is_held, hops = read_call_untrusted(body, tuple[str, str, bool, int], METHOD)
        try:
            known = CutoverState.unpack(text)
        except ValueError as error:
            raise RpcError(REFUSED, f"{METHOD}: {error}") from error
        return (await for_rpc(self.ask(guest, known, is_held=is_held, hops=hops))).pack()


def _said(counting: CutoverComponent) -> CutoverState:
    return CutoverState(counting.edition, counting.phase)
