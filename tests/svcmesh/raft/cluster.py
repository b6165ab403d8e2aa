"""A virtual-time Raft cluster with an unreliable network and clients.

One seed determines the entire run. Clients issue writes, check-and-sets and reads, and record when
each started and returned.
"""

from collections.abc import Callable
from random import Random

from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import Role, Send, SendSnapshot
from svcmesh.raft.types import Membership, ServerId
from svcmesh.simulate.clock import VirtualClock
from tests.svcmesh.raft.linearizability import Operation
from tests.svcmesh.raft.servers import LOST, Observer, SimServer

CLIENT_TIMEOUT_S = 1.5


class SimCluster:
    """Simulated Raft servers with their network and clients."""

    make_server: type[SimServer] = SimServer

    def __init__(
        self,
        seed: int,
        size: int,
        *,
        observer: Observer | None = None,
        config: RaftConfig | None = None,
        loss: float = 0.0,
        duplication: float = 0.0,
        latency_s: tuple[float, float] = (0.001, 0.02),
        save_s_max: float = 0.01,
        clock_drift: float = 0.0,
        spares: int = 0,
    ) -> None:
        self.rng = Random(seed)
        self.clock = VirtualClock()
        self.config = config or RaftConfig()
        self.observer = observer or Observer()
        self.loss, self.duplication, self.latency_s = loss, duplication, latency_s
        self.save_s_max, self.clock_drift = save_s_max, clock_drift
        self.cut: set[tuple[ServerId, ServerId]] = set()
        """Directed links on which all messages are dropped."""
        ids = [ServerId(f"s{n}") for n in range(size + spares)]
        members = Membership.of(set(ids[:size]))
        self.servers = {id_: self.make_server(self, id_, members) for id_ in ids}
        self.history: list[Operation] = []
        for id_ in ids[:size]:
            self.servers[id_].start()

    @property
    def running(self) -> list[SimServer]:
        return [server for server in self.servers.values() if server.raft is not None]

    @property
    def leaders(self) -> list[SimServer]:
        """All servers that consider themselves the leader."""
        return [
            server
            for server in self.servers.values()
            if server.raft is not None and server.raft.role is Role.LEADER
        ]

    def leader(self) -> SimServer:
        """Return the leader with the highest term."""
        return max(self.leaders, key=lambda server: server.machine.term)

    def run(self, seconds: float) -> None:
        self.clock.run_until(self.clock.now + seconds)

    def run_until(self, condition: Callable[[], bool], *, within_s: float) -> float:
        """Run until `condition` holds and return the elapsed virtual time."""
        began_at = self.clock.now
        while not condition():
            assert self.clock.now - began_at < within_s, "not within the time"
            self.run(0.01)
        return self.clock.now - began_at

    def network_send(self, sender: ServerId, send: Send) -> None:
        random, to = self.rng.random, send.to
        if (sender, to) in self.cut or random() < self.loss or to not in self.servers:
            return
        shortest_s, longest_s = self.latency_s
        for _ in range(2 if random() < self.duplication else 1):
            delay_s = shortest_s + (longest_s - shortest_s) * random()
            self.clock.post(delay_s, self._deliver, sender, send)

    def _deliver(self, sender: ServerId, send: Send) -> None:
        if (sender, send.to) not in self.cut:
            self.servers[send.to].receive(sender, send.message, send.header)

    def send_snapshot(self, sender: SimServer, request: SendSnapshot) -> None:
        meta, state = sender.latest_snapshot()

        def arrive() -> None:
            is_ok = (sender.id, request.to) not in self.cut and self.servers[request.to].is_running
            if is_ok:
                self.servers[request.to].receive_snapshot(sender.id, request, meta, state)
            if sender.is_running:
                sender.act(
                    sender.machine.handle_snapshot_sent(
                        request.to, meta.index, is_ok=is_ok, now=sender.now
                    )
                )

        self.clock.post(self.rng.uniform(0.02, 0.2), arrive)

    # -- faults ---------------------------------------------------------------------------------

    def split(self, side: set[ServerId]) -> None:
        """Partition the servers in `side` from the others in both directions."""
        others = set(self.servers) - side
        self.cut = {(a, b) for a in side for b in others} | {(b, a) for a in side for b in others}

    def heal(self) -> None:
        self.cut = set()

    # -- clients --------------------------------------------------------------------------------

    def start_client(
        self,
        number: int,
        *,
        by_lease: bool = False,
        prefix: str = "",
        asks: Callable[[SimServer], bool] = lambda _: True,
    ) -> None:
        """Start a client that issues one random operation after another, indefinitely.

        Its keys start with `prefix`, and it contacts only servers for which `asks` returns True.
        """
        rng = Random(self.rng.random())
        value = [0]

        def ask() -> None:
            key = f"{prefix}k{rng.randrange(3)}"
            kind = rng.choice(("put", "cas", "get", "get"))
            value[0] += 1
            own = number * 1_000_000 + value[0]
            argument: tuple[int, ...] = ()
            if kind == "put":
                argument = (own,)
            elif kind == "cas":
                argument = (self._guess(rng, key), own)
            operation = Operation(number, key, kind, argument, self.clock.now)
            self.history.append(operation)
            is_over = [False]

            def finish(result: object, *, is_refused: bool = False) -> None:
                if is_over[0]:
                    return
                is_over[0] = True
                if is_refused:
                    operation.is_refused = True
                elif result is not LOST:
                    operation.returned_at, operation.result = self.clock.now, result
                else:
                    operation.is_refused = True
                self.clock.post(rng.uniform(0.005, 0.1), ask)

            def give_up() -> None:
                if not is_over[0]:
                    is_over[0] = True
                    self.clock.post(rng.uniform(0.005, 0.1), ask)

            self.clock.post(CLIENT_TIMEOUT_S, give_up)
            # Followers also serve reads, using the leader's read index.
            is_anywhere = kind == "get" and rng.random() < 0.5
            candidates = self.running if is_anywhere else self.leaders or self.running
            candidates = [server for server in candidates if asks(server)]
            if not candidates:
                finish(None, is_refused=True)
                return
            server = rng.choice(candidates)
            if server.is_paused:
                return
            if kind == "get":

                def answer(is_ok: bool) -> None:
                    if is_ok:
                        finish(server.state.get(key, 0))
                    else:
                        finish(None, is_refused=True)

                if not server.read(answer, by_lease=by_lease):
                    finish(None, is_refused=True)
            elif not server.propose((kind, key, *argument), finish):
                finish(None, is_refused=True)

        self.clock.post(rng.uniform(0, 0.2), ask)

    def _guess(self, rng: Random, key: str) -> int:
        """Return a plausible current value, so that some check-and-sets succeed."""
        servers = self.running
        return rng.choice(servers).state.get(key, 0) if servers else 0
