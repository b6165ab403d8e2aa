"""The simulator's network."""

from random import Random

from svcmesh.simulate.clock import VirtualClock
from svcmesh.simulate.network import Link, SimulatedNetwork


def network_of(*endpoints: str, link: Link | None = None) -> tuple[SimulatedNetwork, list[str]]:
    """Return a network whose endpoints log datagrams and reply to requests, and the log."""
    clock = VirtualClock()
    network, log = SimulatedNetwork(clock, rng=Random(1), link=link), list[str]()

    def attach(name: str) -> None:
        def receive(source: object, datagram: object) -> None:
            log.append(f"{clock.now > 0} {source}->{name}: {datagram}")

        network.attach(name, receive, lambda source, request: f"{name} to {source}: {request}")

    for endpoint in endpoints:
        attach(endpoint)
    return network, log


def send_request(
    network: SimulatedNetwork, timeout_s: float = 1.0
) -> list[tuple[float, object, object]]:
    """Send a request from `a` to `b`, and return a list that collects (time, reply, error)."""
    clock, results = network.clock, list[tuple[float, object, object]]()
    network.exchange(
        "a",
        "b",
        "hello",
        timeout_s=timeout_s,
        done=lambda reply, why: results.append((clock.now, reply, why)),
    )
    return results


def test_a_datagram_arrives_later() -> None:
    network, log = network_of("a", "b")
    network.send("a", "b", "x")
    assert log == []
    network.clock.run_for(1)
    assert log == ["True a->b: x"]


def test_loss_and_duplication_have_their_rates() -> None:
    network, log = network_of("a", "b", link=Link(loss=0.5, duplicate=0.0))
    for _ in range(1000):
        network.send("a", "b", "x")
    network.clock.run_for(1)
    assert 400 < len(log) < 600
    network.link = Link(loss=0.0, duplicate=0.5)
    log.clear()
    for _ in range(1000):
        network.send("a", "b", "x")
    network.clock.run_for(1)
    assert 1400 < len(log) < 1600


def test_partition_drops_traffic_until_healed() -> None:
    network, log = network_of("a", "b", "c")
    network.partition(["a"], ["b"])
    network.send("a", "b", "x")
    network.send("a", "c", "to one in no island")
    network.clock.run_for(1)
    assert log == ["True a->c: to one in no island"]
    network.heal()
    network.send("a", "b", "y")
    network.clock.run_for(1)
    assert log[-1] == "True a->b: y"


def test_datagrams_can_be_blocked_without_streams() -> None:
    network, log = network_of("a", "b")
    network.block("a", "b", streams_too=False)
    network.send("a", "b", "x")
    heard = send_request(network)
    network.clock.run_for(2)
    assert log == []
    assert [reply for _, reply, _ in heard] == ["b to a: hello"]


def test_stream_is_refused_if_detached_and_times_out_if_blocked() -> None:
    network, _ = network_of("a", "b")
    network.detach("b")
    refused = send_request(network)
    network.clock.run_for(2)
    network.block("a", "b")
    start = network.clock.now
    silent = send_request(network)
    network.clock.run_for(2)
    assert [why for _, _, why in refused] == ["refused"]
    assert silent == [(start + 1.0, None, "no response")]


def test_held_endpoint_receives_messages_after_release() -> None:
    network, log = network_of("a", "b")
    network.hold("b")
    network.send("a", "b", "x")
    heard = send_request(network, timeout_s=5.0)
    network.clock.run_for(2)
    assert log == []
    assert heard == []
    network.release("b")
    network.clock.run_for(1)
    assert log == ["True a->b: x"]
    assert [reply for _, reply, _ in heard] == ["b to a: hello"]


def test_request_to_a_held_endpoint_times_out_once() -> None:
    network, _ = network_of("a", "b")
    network.hold("b")
    heard = send_request(network)
    network.clock.run_for(3)
    network.release("b")
    network.clock.run_for(3)
    assert heard == [(1.0, None, "timeout")]


def test_loss_delays_streams_and_their_handshakes() -> None:
    network, _ = network_of("a", "b", link=Link(loss=0.3))
    network.has_lossy_streams = True
    results = [send_request(network, timeout_s=0.3) for _ in range(200)]
    network.clock.run_for(1)
    outcomes = {(round(at, 1), why) for ((at, _, why),) in results}
    assert outcomes == {(0.0, None), (0.2, None), (0.3, "timeout"), (0.3, "no response")}
