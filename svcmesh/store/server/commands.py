"""Commands of this server: encoded with the time, and proposed to the group while it leads."""

import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from svcmesh.cluster.lan.servers import KnownServer, levels_read
from svcmesh.lib.loop.callbacks import Done, awaited
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.state import CommandAnswer, CommandKind, StoreState, encode_command
from svcmesh.store.state.cluster_version import (
    MARKS,
    NOVELTIES,
    SEQUENCE_PRUNING,
    VersionedFeature,
    new_in,
    refusal,
)

MEASURED: Final = {
    **{kind: "kvs.apply" for kind in CommandKind if kind.startswith("kv.")},
    CommandKind.TRANSACTION: "txn.apply",
    CommandKind.SESSION_CREATE: "session.apply",
    CommandKind.SESSION_DESTROY: "session.apply",
}
"""Commands whose time is a metric, by Consul's name."""

AHEAD_MS_MAX: Final = 24 * 3600 * 1000
"""A time that is further ahead was never right, and is not gone on from: it would be seen for years
where it says when something was changed."""


class Commands:
    """Has commands applied as the leader; nothing is ever passed on.

    Invariant: the time that is written into commands does not go back when the clock is set, nor
    stand still.
    """

    def __init__(
        self,
        consensus: Consensus,
        state: StoreState,
        servers: Callable[[], Iterable[KnownServer]],
        novelties: Sequence[VersionedFeature] = NOVELTIES,
    ) -> None:
        """`servers` are those of the data center: who cannot read a command is named."""
        self._consensus, self._state = consensus, state
        self._servers, self._novelties = servers, novelties
        self._latest = max((one.level for one in novelties), default=0)
        """With this level a group can read everything."""
        self._said_ms, self._said_at = 0.0, 0.0
        """The time of the last command, and when that was by a clock that nobody sets."""
        self.accessor: Callable[[], str] = str
        """Gives that of the token which the present write is for; empty: it is for none."""

    async def propose(self, kind: CommandKind, body: Sequence[object]) -> CommandAnswer:
        """Have a command applied.

        Raises:
            NoLeaderError: We do not lead. Nothing was done.
            OutcomeUnknownError: It may have happened or not.
        """
        answer = await awaited(partial(self.begin, kind, body))
        assert isinstance(answer, list)
        return answer

    def begin(self, kind: CommandKind, body: Sequence[object], done: Done) -> None:
        """The same without a task: `done` gets the answer, or what `propose` raises."""
        level = self._consensus.raft.log.charter.level
        new = new_in(kind, body, self._novelties) if level < self._latest else ()
        if new and self._consensus.is_leader:
            why = refusal(new, level=level, reads=levels_read(self._servers()))
            if why is not None:
                done(["error", why])
                return
        if level >= SEQUENCE_PRUNING and self._state.sequences.needs_pruning_enabled:
            # The command is idempotent. If it is lost, the next write proposes it again.
            prune = encode_command(CommandKind.PRUNE_SEQUENCES, [], wall_ms=self._wall_ms())
            self._consensus.begin(prune, lambda _: None)
        accessor = self.accessor() if level >= MARKS else None
        command = encode_command(kind, body, wall_ms=self._wall_ms(), accessor=accessor)
        self._consensus.begin(command, done, MEASURED.get(kind, ""))

    def _wall_ms(self) -> int:
        """The wall clock's time.

        If it was set back, or is behind that of an earlier leader, time goes on from there at half
        the pace until the clock has caught up: else no lock delay would end before that.
        """
        now, wall_ms = time.monotonic(), 1000 * time.time()
        gone_on_ms = self._said_ms + 500 * (now - self._said_at)
        ahead_ms = max(gone_on_ms, self._state.wall_ms)
        self._said_ms = ahead_ms if wall_ms < ahead_ms < wall_ms + AHEAD_MS_MAX else wall_ms
        self._said_at = now
        return int(self._said_ms)
