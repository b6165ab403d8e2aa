"""An in-memory network with latency, loss, duplication, reordering and partitions.

An endpoint is any hashable value. Payloads are passed by reference, so senders must not modify them
afterward. Reordering results from each datagram's random latency. `process.py` decides when a
receiver handles a message.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import itemgetter
from random import Random
from typing import Any, Final

from gossip.swim.tcp_ping import NO_RESPONSE, TIMEOUT
from svcmesh.simulate.clock import VirtualClock
from svcmesh.simulate.process import Process

Endpoint = Hashable
# Opaque to the network; the two ends agree on the types.
Payload = Any
Receive = Callable[[Any, Payload], None]
Serve = Callable[[Any, Payload], Payload]

SYN_RETRY_S: Final = 1.0
DATA_RETRY_S: Final = 0.2
"""Linux's first retransmission timeouts on a LAN. Each further one is twice as long."""


@dataclass(frozen=True, slots=True)
class Link:
    """The properties of a network link. Latencies are one-way, and probabilities are 0 to 1."""

    latency_s_min: float = 0.0005
    latency_s_max: float = 0.002
    """Latency is uniformly distributed between the minimum and the maximum."""
    latency_tail_s: float = 0.0
    """Mean of an exponentially distributed extra delay; 0 for none."""
    loss: float = 0.0
    duplicate: float = 0.0
    latency_s_spread: float = field(init=False, repr=False)
    is_reliable: bool = field(init=False, repr=False)
    """Whether the link has no loss, duplication or latency tail."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "latency_s_spread", self.latency_s_max - self.latency_s_min)
        is_faithful = not (self.loss or self.duplicate or self.latency_tail_s)
        object.__setattr__(self, "is_reliable", is_faithful)


class SimulatedNetwork:
    """Delivers datagrams and request/reply exchanges between attached endpoints."""

    def __init__(self, clock: VirtualClock, *, rng: Random, link: Link | None = None) -> None:
        self.sent = 0
        """The number of datagrams sent, including lost ones."""
        self.clock, self._rng, self._random = clock, rng, rng.random
        self.deliver = self._deliver
        """The delivery callback, bound once instead of for every datagram."""
        self._held_back: list[tuple[float, Callable[..., None], tuple[Any, ...]]] | None = None
        """Sends deferred since `hold_back`, with their times."""
        self._processes: dict[Endpoint, Process] = {}
        self._links: dict[Endpoint, Link] = {}
        self._silent: set[Endpoint] = set()
        self._blocked: set[tuple[Endpoint, Endpoint]] = set()
        self._blocked_datagrams: set[tuple[Endpoint, Endpoint]] = set()
        self._rejected: set[tuple[Endpoint, Endpoint]] = set()
        self._deaf: set[Endpoint] = set()
        self._mute: set[Endpoint] = set()
        self._partitions: dict[Endpoint, int] = {}
        self._is_cut = False
        """Whether any path is blocked. If not, reachability checks are skipped."""
        self.has_lossy_streams = False
        """Whether a link's loss also delays streams, as TCP retransmissions do."""
        self.link = link or Link()
        """The default link, for endpoints that do not have their own."""

    def attach(
        self,
        endpoint: Endpoint,
        receive: Receive,
        serve: Serve | None = None,
        *,
        refused: Callable[[Any], None] | None = None,
        service_s: float = 0.0,
    ) -> Process:
        """Attach an endpoint to the network and return its process.

        `receive(source, datagram)` handles datagrams, and `serve(source, request)` returns the
        reply to a stream request. `refused(target)` is called if a datagram is sent to a closed
        port. Each message keeps the process busy for `service_s`.
        """
        self._silent.discard(endpoint)
        process = Process(self.clock, receive, serve, refused, service_s=service_s)
        self._processes[endpoint] = process
        return process

    def detach(self, endpoint: Endpoint, *, host_too: bool = False) -> None:
        """Stop the endpoint's process, so that its host refuses datagrams and connections.

        With `host_too`, the host is down as well and does not respond at all.
        """
        process = self._processes.pop(endpoint, None)
        if process is not None:
            process.end()
        if host_too:
            self._silent.add(endpoint)

    def hold(self, endpoint: Endpoint) -> None:
        """Pause the endpoint's process. Incoming datagrams and requests are queued."""
        self._processes[endpoint].hold()

    def release(self, endpoint: Endpoint) -> None:
        """Resume the endpoint's process and deliver its queued messages."""
        self._processes[endpoint].release()

    def set_link(self, endpoint: Endpoint, link: Link | None) -> None:
        """Set an endpoint's link for both directions. None restores the default link.

        If both endpoints have their own link, the sender's applies.
        """
        if link is None:
            self._links.pop(endpoint, None)
        else:
            self._links[endpoint] = link

    def block(
        self, source: Endpoint, target: Endpoint, *, streams_too: bool = True, rejects: bool = False
    ) -> None:
        """Drop traffic from `source` to `target`; only datagrams if `streams_too` is False.

        With `rejects`, the firewall responds as if the port were closed.
        """
        if rejects:
            self._rejected.add((source, target))
        self._blocked_datagrams.add((source, target))
        if streams_too:
            self._blocked.add((source, target))
        self._is_cut = True

    def set_deaf(self, endpoint: Endpoint, is_deaf: bool) -> None:
        """Set whether all traffic to `endpoint` is dropped."""
        (self._deaf.add if is_deaf else self._deaf.discard)(endpoint)
        self._note_cuts()

    def set_mute(self, endpoint: Endpoint, is_mute: bool) -> None:
        """Set whether all traffic from `endpoint` is dropped."""
        (self._mute.add if is_mute else self._mute.discard)(endpoint)
        self._note_cuts()

    def partition(self, *islands: Iterable[Endpoint]) -> None:
        """Partition the network, so that endpoints in different groups cannot communicate.

        An endpoint that is in no group reaches all others. Call without arguments to end the
        partition.
        """
        self._partitions = {
            endpoint: number for number, island in enumerate(islands) for endpoint in island
        }
        self._note_cuts()

    def heal(self) -> None:
        """Undo every `block`, `partition`, `set_deaf` and `set_mute`."""
        self._blocked.clear()
        self._blocked_datagrams.clear()
        self._rejected.clear()
        self._deaf.clear()
        self._mute.clear()
        self._partitions = {}
        self._is_cut = False

    def reaches(self, source: Endpoint, target: Endpoint) -> bool:
        """Return whether stream traffic from `source` currently reaches `target`."""
        if not self._is_cut:
            return True
        if (source, target) in self._blocked or source in self._mute or target in self._deaf:
            return False
        here, there = self._partitions.get(source), self._partitions.get(target)
        return here is None or there is None or here == there

    @property
    def latency_s_min(self) -> float:
        """The lowest possible one-way latency on any link."""
        return min(link.latency_s_min for link in (self.link, *self._links.values()))

    @property
    def overflow_count(self) -> int:
        """The number of messages that running processes lost because their queues were full."""
        return sum(process.dropped for process in self._processes.values())

    def hold_back(self) -> None:
        """Defer all sends until `let_out` is called."""
        self._held_back = []

    def let_out(self) -> None:
        """Replay the deferred sends in time order, each at its original simulated time."""
        held_back, self._held_back = self._held_back or [], None
        held_back.sort(key=itemgetter(0))
        clock, now = self.clock, self.clock.now
        for at, action, arguments in held_back:
            clock.now = at
            action(*arguments)
        clock.now = now

    def send(self, source: Endpoint, target: Endpoint, datagram: Payload) -> None:
        """Send a datagram, which may be lost, duplicated or reordered."""
        if self._held_back is not None:
            self._held_back.append((self.clock.now, self.send, (source, target, datagram)))
            return
        self.sent += 1
        link = self._link(source, target) if self._links else self.link
        if link.is_reliable and not self._is_cut:
            # The common case is inlined, because this is the simulator's hottest path.
            clock = self.clock
            at = clock.now + link.latency_s_min + self._random() * link.latency_s_spread
            clock.enter(at, self.deliver, (source, target, datagram))
            return
        copies = 2 if link.duplicate and self._random() < link.duplicate else 1
        if self._is_cut and not self._reaches_by_datagram(source, target):
            if (source, target) in self._rejected:
                self.clock.post(self._latency_on(link), self._report_refusal, source, target)
            return
        for _ in range(copies):
            if not link.loss or self._random() >= link.loss:
                self.clock.post(self._latency_on(link), self.deliver, source, target, datagram)

    def send_all(self, source: Endpoint, targets: Sequence[Endpoint], datagram: Payload) -> None:
        """Send the same datagram to each of `targets`."""
        link = self.link
        if self._held_back is not None:
            self._held_back.append((self.clock.now, self.send_all, (source, targets, datagram)))
        elif self._links or self._is_cut or not link.is_reliable:
            for target in targets:
                self.send(source, target, datagram)
        else:
            self.sent += len(targets)
            enter, deliver, random = self.clock.enter, self.deliver, self._random
            soonest_at, spread_s = self.clock.now + link.latency_s_min, link.latency_s_spread
            for target in targets:
                enter(soonest_at + random() * spread_s, deliver, (source, target, datagram))

    def exchange(
        self,
        source: Endpoint,
        target: Endpoint,
        request: Payload,
        *,
        timeout_s: float,
        done: Callable[[Payload | None, str | None], None],
    ) -> None:
        """Send a request over a stream, then call `done(reply, None)` or `done(None, reason)`.

        The reason is "refused", "no response" if the host is down or the path is blocked,
        "timeout" if the server is too slow, or "closed" if it returned None.
        """
        if self._held_back is not None:
            again = partial(self.exchange, source, target, request, timeout_s=timeout_s, done=done)
            self._held_back.append((self.clock.now, again, ()))
            return
        clock = self.clock
        end = clock.now + timeout_s
        is_over = False

        def finish(reply: Payload | None, why: str | None) -> None:
            nonlocal is_over
            if not is_over:
                is_over = True
                client = self._processes.get(source)
                if client is not None:
                    client.arrive(done, reply, why)

        def answer(server: Process) -> None:
            if server.serve is None:
                return
            # The request is served even if the client has already timed out.
            reply = server.serve(source, request)
            if self.reaches(target, source):
                latency_s = self._latency_s(target, source)
                clock.post(latency_s, finish, reply, "closed" if reply is None else None)

        def reach() -> None:
            server = self._processes.get(target)
            if server is not None and server.serve is not None:
                server.arrive(answer, server)
            elif target not in self._silent and self.reaches(target, source):
                clock.post(self._latency_s(target, source), finish, None, "refused")

        connect_s = resend_s = 0.0
        if self.has_lossy_streams:
            out, back = self._link(source, target).loss, self._link(target, source).loss
            connect_s = self._retransmission_s(1 - (1 - out) * (1 - back), SYN_RETRY_S)
            resend_s = sum(self._retransmission_s(loss, DATA_RETRY_S) for loss in (out, back))
        arrives = self.reaches(source, target) and not (connect_s and connect_s >= timeout_s)
        if arrives:
            clock.post(connect_s + resend_s + self._latency_s(source, target), reach)
        elif (source, target) in self._rejected:
            clock.post(self._latency_s(source, target), finish, None, "refused")
        connects = arrives and self.reaches(target, source) and target not in self._silent
        clock.post_at(end, finish, None, TIMEOUT if connects else NO_RESPONSE)

    def _retransmission_s(self, loss: float, retry_s: float) -> float:
        """Return a random delay until TCP gets a segment through, after at most six retries."""
        retries = 0
        while loss and retries < 6 and self._random() < loss:
            retries += 1
        return retry_s * ((1 << retries) - 1)

    def _deliver(self, source: Endpoint, target: Endpoint, datagram: Payload) -> None:
        process = self._processes.get(target)
        if process is None:
            self._refuse(source, target)
        elif process.queue is None:
            process.receive(source, datagram)
        else:
            process.arrive(process.receive, source, datagram)

    def _refuse(self, source: Endpoint, target: Endpoint) -> None:
        """Notify `source` that the port of `target` is closed, as ICMP does."""
        if self._held_back is not None:
            self._held_back.append((self.clock.now, self._refuse, (source, target)))
            return
        if target in self._silent or not self.reaches(target, source):
            return
        self.clock.post(self._latency_s(target, source), self._report_refusal, source, target)

    def _report_refusal(self, source: Endpoint, target: Endpoint) -> None:
        process = self._processes.get(source)
        if process is not None and process.refused is not None:
            process.arrive(process.refused, target)

    def _note_cuts(self) -> None:
        blocked = self._blocked or self._blocked_datagrams
        self._is_cut = bool(blocked or self._deaf or self._mute or self._partitions)

    def _reaches_by_datagram(self, source: Endpoint, target: Endpoint) -> bool:
        return (source, target) not in self._blocked_datagrams and self.reaches(source, target)

    def _link(self, source: Endpoint, target: Endpoint) -> Link:
        return self._links.get(source) or self._links.get(target) or self.link

    def _latency_s(self, source: Endpoint, target: Endpoint) -> float:
        return self._latency_on(self._link(source, target))

    def _latency_on(self, link: Link) -> float:
        latency_s = link.latency_s_min + self._random() * link.latency_s_spread
        if link.latency_tail_s:
            latency_s += self._rng.expovariate(1 / link.latency_tail_s)
        return latency_s
