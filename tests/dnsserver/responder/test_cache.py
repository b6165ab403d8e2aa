"""The response cache: responses stay current, and load is spread evenly."""

import struct
import tracemalloc
from collections import Counter
from random import Random

import pytest

from dnsserver import DnsConfig, NodeAnswer, ServiceAnswer, ServicePool
from dnsserver.responder import responder
from tests.dnsserver.fakes import NOW_UTC, Client, decode, opt_record, query, soa
from tests.dnsserver.responder.pooled_directory import WEB, directory_with
from tests.support.sampling import sampled


def test_repeated_query_is_served_from_cache() -> None:
    directory = directory_with(3)
    client = Client(directory)
    answers = {tuple(client.ask(WEB).answer) for _ in range(50)}
    assert len(answers) == 1
    assert directory.asked == 1
    assert client.counters.responses == {0: 50}
    assert client.counters.udp_queries == 50


def test_change_appears_in_next_response() -> None:
    directory = directory_with(2)
    client = Client(directory)
    assert len(client.ask(WEB).answer) == 2
    directory.put("web", 2)
    assert len(client.ask(WEB).answer) == 3
    for number in range(3):
        directory.pools["web", None].discard(number)
    assert client.ask(WEB).rcode == "NXDOMAIN"
    directory.put("web", 7)
    assert client.ask(WEB).answer == [f"{WEB}. 0 IN A 10.1.0.7"]


def test_change_to_another_service_keeps_response_cached() -> None:
    directory = directory_with(3)
    client = Client(directory)
    client.ask(WEB)
    directory.put("db", 1)
    client.ask(WEB)
    assert directory.asked == 1


@pytest.mark.parametrize("is_tcp", [False, True])
def test_cached_response_echoes_query_options_and_case(is_tcp: bool) -> None:
    directory = directory_with(3)
    client = Client(directory)
    for number in range(200):
        cookie = struct.pack(">HH", 10, 8) + number.to_bytes(8, "big")
        subnet = struct.pack(">HHHBB", 8, 7, 1, 24, 0) + bytes((10, 0, number))
        name = "".join(
            letter.upper() if number >> at % 8 & 1 else letter for at, letter in enumerate(WEB)
        )
        packet = query(name, opt=opt_record(1232, options=cookie + subnet))
        seen = decode(client.raw(packet, is_tcp=is_tcp))
        assert seen.opt == (1232, 0, subnet)
        assert seen.question == [f"{name}. 1 1"]
        assert len(seen.answer) == 3
        assert all(line.startswith(f"{name}. 0 IN A ") for line in seen.answer)


def test_echoed_option_never_exceeds_size_limit() -> None:
    client = Client(directory_with(400))
    subnet = struct.pack(">HHHBB", 8, 20, 2, 128, 0) + bytes(range(16))
    for size in range(513, 700):
        plain = client.raw(query(WEB, opt=opt_record(size)))
        with_subnet = client.raw(query(WEB, opt=opt_record(size, options=subnet)))
        assert plain is not None
        assert with_subnet is not None
        assert len(plain) <= size
        assert len(with_subnet) <= size
        assert decode(with_subnet).opt == (size, 0, subnet)


def test_negative_response_has_current_time_as_serial() -> None:
    client = Client(directory_with(0))
    respond = client.responder.respond_udp
    for seconds in (0.0, 0.4, 0.9, 1.5, 7.0):
        response = respond(query(WEB), NOW_UTC + seconds)
        assert isinstance(response, bytes)
        [authority] = decode(response).authority
        expected = soa("svcmesh", "service.svcmesh").replace(
            "1795231444", str(int(NOW_UTC + seconds))
        )
        assert authority == expected


def test_servfail_is_not_cached() -> None:
    directory = directory_with(0)
    directory.is_ready = False
    client = Client(directory)
    assert client.ask(WEB).rcode == "SERVFAIL"
    assert client.ask("n1.node.svcmesh").rcode == "SERVFAIL"
    directory.is_ready = True
    assert client.ask(WEB).rcode == "NXDOMAIN"
    assert client.ask("n1.node.svcmesh").rcode == "NXDOMAIN"


def test_changed_node_is_looked_up_again() -> None:
    directory = directory_with(0)
    directory.add_node("n1", "10.0.0.1")
    client = Client(directory)
    assert client.ask("n1.node.svcmesh").answer == ["n1.node.svcmesh. 0 IN A 10.0.0.1"]
    directory.nodes.clear()
    directory.add_node("n1", "10.0.0.2")
    directory.stamps.pop("n1").is_current = False
    assert client.ask("n1.node.svcmesh").answer == ["n1.node.svcmesh. 0 IN A 10.0.0.2"]


def test_cname_response_is_not_cached() -> None:
    directory = directory_with(1)
    node = NodeAnswer("n9", "10.0.0.9")
    pool = directory.service("alias", None)
    pool.put("a", ServiceAnswer(node, "alias", WEB, 1, 1))
    client = Client(directory)
    assert f"{WEB}. 0 IN A 10.1.0.0" in client.ask("alias.service.svcmesh").answer
    directory.put("web", 5)
    directory.pools["web", None].discard(0)
    assert f"{WEB}. 0 IN A 10.1.0.5" in client.ask("alias.service.svcmesh").answer


@pytest.mark.parametrize("type_", ["A", "SRV"])
@pytest.mark.parametrize("edns", [None, 1232])
@pytest.mark.parametrize("count", sampled([5, 250, 2, 3, 10, 40, 1000], quick=1))
def test_load_is_spread_evenly_over_ten_thousand_queries(
    type_: str, edns: int | None, count: int
) -> None:
    client = Client(directory_with(count), seed=count)
    packet = query(WEB, type_, opt=b"" if edns is None else opt_record(edns))
    firsts: Counter[bytes] = Counter()
    all_given: Counter[str] = Counter()
    for _ in range(10_000):
        response = client.raw(packet)
        assert response is not None
        # Skip the question and the first record's pointer, type, class, TTL and length.
        at = 12 + len(query(WEB)) - 12 + 12
        firsts[response[at : at + (4 if type_ == "A" else 32)]] += 1
        if edns is None and count <= 40 and _ % 10 == 0:
            all_given.update(decode(response).answer)
    assert chi_square(firsts, 10_000, count) < critical(count - 1)
    if all_given:
        assert chi_square(all_given, sum(all_given.values()), count) < critical(count - 1)


@pytest.mark.parametrize("type_", ["A", "SRV"])
@pytest.mark.parametrize("edns", [None, 1232])
def test_any_instance_may_follow_any_other(type_: str, edns: int | None) -> None:
    """Otherwise all clients of a failed instance would fail over to the same instance."""
    client = Client(directory_with(3))
    packet = query(WEB, type_, opt=b"" if edns is None else opt_record(edns))
    orders = Counter(client.raw(packet) for _ in range(600))
    assert len(orders) == 6
    assert min(orders.values()) > 40


def test_truncated_responses_sample_instances_evenly() -> None:
    count = 2500
    client = Client(directory_with(count))
    packet = query(WEB, opt=opt_record(4096))
    firsts: Counter[bytes] = Counter()
    for number in range(10_000):
        response = client.raw(packet)
        assert response is not None
        assert len(response) <= 4096
        firsts[response[len(query(WEB)) + 12 :][:4]] += 1
        if number % 1000 == 0:
            answer = decode(response).answer
            assert len(answer) == len(set(answer)) > 250
    assert chi_square(firsts, 10_000, count) < critical(count - 1)
    assert client.counters.shortened == 10_000


@pytest.mark.slow
@pytest.mark.parametrize("type_", ["A", "AAAA"])
def test_large_response_tracks_instance_changes(type_: str) -> None:
    """Add and remove instances, some with shared addresses or the other IP version."""
    directory = directory_with(0)
    pool = directory.pools["web", None] = ServicePool(Random(1))
    client, rng = Client(directory), Random(2)
    present: dict[int, str] = {}
    for step in range(400):
        number = rng.randrange(60)
        if step > 60 and rng.random() < 0.4:
            pool.discard(number)
            present.pop(number, None)
        else:
            address = rng.choice((f"10.2.0.{number // 2}", f"fd00::{number // 2 + 1:x}"))
            node = NodeAnswer(f"n{number}", "10.9.9.9")
            pool.put(number, ServiceAnswer(node, "web", address, 8000, 1))
            present[number] = address
        expected = {one for one in present.values() if (":" in one) == (type_ == "AAAA")}
        seen = client.ask(WEB, type_, edns=4096)
        found = [line.split()[-1] for line in seen.answer]
        assert sorted(found) == sorted(expected)


def chi_square(times: Counter[bytes] | Counter[str], total: int, categories: int) -> float:
    expected = total / categories
    missing = categories - len(times)
    return sum((count - expected) ** 2 / expected for count in times.values()) + missing * expected


def critical(degrees: int) -> float:
    """Return the chi-square critical value for p = 0.001 (Wilson-Hilferty approximation)."""
    spread = 2 / (9 * degrees)
    return float(degrees * (1 - spread + 3.09 * spread**0.5) ** 3)


@pytest.mark.slow
def test_flood_of_names_keeps_cache_bounded_and_correct(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(responder, "CACHE_BYTES_MAX", 100 * responder.REPLY_BYTES_MIN)
    directory = directory_with(3)
    client = Client(directory)
    tracemalloc.start()
    try:
        client.ask(WEB)
        before = tracemalloc.get_traced_memory()[0]
        for number in range(2000):
            client.raw(query(f"no{number}.service.svcmesh"))
            if number % 99 == 0:
                assert len(client.ask(WEB).answer) == 3
        del directory.pools
        grown = tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()
    assert grown < 200_000


@pytest.mark.slow
def test_distinct_queries_for_large_service_use_little_memory() -> None:
    # Each EDNS0 payload size gets its own cache entry.
    client = Client(directory_with(2000))
    tracemalloc.start()
    try:
        before = tracemalloc.get_traced_memory()[0]
        for size in range(2000, 2300):
            for is_tcp in (False, True):
                client.raw(query(WEB, opt=opt_record(size)), is_tcp=is_tcp)
        grown = tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()
    assert grown < 8 << 20


@pytest.mark.slow
def test_cache_is_bounded_by_response_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # All entries would fit if each were charged only the minimum, but they hold four times as much.
    entries = 16
    bytes_max = entries * responder.REPLY_BYTES_MIN
    monkeypatch.setattr(responder, "CACHE_BYTES_MAX", bytes_max)
    client = Client(directory_with(30))
    tracemalloc.start()
    try:
        before = tracemalloc.get_traced_memory()[0]
        for size in range(2000, 2000 + entries):
            packet = query(WEB, "SRV", opt=opt_record(size))
            for _ in range(32):
                assert len(client.raw(packet) or b"") > 1000
        grown = tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()
    assert grown < 2 * bytes_max


def test_udp_query_never_gets_cached_tcp_response() -> None:
    client = Client(directory_with(500))
    asked = query(WEB)
    assert len(client.raw(asked, is_tcp=True) or b"") > 4096
    for front in (b"tcp", b"t", b"\x00"):
        assert len(client.raw(asked[:2] + front + asked[2:]) or b"") <= 512
    assert len(client.raw(asked) or b"") <= 512


def test_configured_ttls_and_limits_apply_to_cached_responses() -> None:
    directory = directory_with(9)
    config = DnsConfig(service_ttl_s={"web": 7}, udp_answer_limit=5, enable_truncate=True)
    client = Client(directory, config)
    for _ in range(30):
        seen = client.ask(WEB)
        assert len(seen.answer) == 5
        assert all(" 7 IN A " in line for line in seen.answer)
        assert seen.flags == "qr aa tc rd"
    assert client.counters.shortened == 30


def test_nothing_is_cached_unless_the_directory_expires_its_stamps() -> None:
    directory = directory_with(1)
    directory.expires_stamps = False
    client = Client(directory)
    assert client.ask(WEB).answer
    directory.pools.clear()
    assert not client.ask(WEB).answer
