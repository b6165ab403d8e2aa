"""Forwarding of out-of-zone names and hostname targets, with fake recursors on real sockets."""

import asyncio

import pytest
from dnslib import QTYPE, DNSRecord

from dnsserver import DnsConfig, DnsServer, RecursorConfig
from dnsserver.driver import recursion
from dnsserver.driver.recursion import REPLIES_MAX
from dnsserver.responder.pending import Forward
from tests.dnsserver.driver.recursors import (
    EXAMPLE,
    LONG,
    Recursor,
    Respond,
    alias_directory,
    negative,
    rcode,
    records,
    run,
    silent,
)
from tests.dnsserver.fakes import Client, FakeDirectory, decode, opt_record, query
from tests.dnsserver.sockets import ask_udp, framed, read_framed
from tests.support.patience import until


def test_each_forwarded_query_has_a_random_id_and_port() -> None:
    recursor = Recursor(EXAMPLE)

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        await ask_udp(address, *[query("www.example.com")] * 20, responses=20)
        assert len({asked[:2] for asked in recursor.asked}) > 10
        assert len({port for _, port in recursor.sources}) > 10

    run(scenario, recursor)


def test_answers_with_a_wrong_id_or_question_are_ignored() -> None:
    def forged_then_real(packet: bytes) -> list[bytes]:
        [real] = EXAMPLE(packet)
        forged = records("www.example.com. 300 A 203.0.113.66")(packet)[0]
        wrong_id = bytes((forged[0] ^ 1,)) + forged[1:]
        other = query("www.example.org")
        wrong_question = records("www.example.org. 300 A 203.0.113.66")(packet[:2] + other[2:])[0]
        no_response = packet
        return [wrong_id, wrong_question, no_response, b"", real]

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("www.example.com"))
        assert decode(response).answer == ["www.example.com. 300 IN A 192.0.2.1"]

    run(scenario, Recursor(forged_then_real))


def test_too_many_wrong_ids_fail_over_to_next_recursor() -> None:
    def guesses(packet: bytes) -> list[bytes]:
        [real] = records("www.example.com. 300 A 203.0.113.66")(packet)
        right = int.from_bytes(real[:2], "big")
        wrong = [
            (right + number & 0xFFFF).to_bytes(2, "big") for number in range(1, REPLIES_MAX + 1)
        ]
        return [*(id_ + real[2:] for id_ in wrong), real]

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("www.example.com"))
        assert decode(response).answer == ["www.example.com. 300 IN A 192.0.2.1"]
        assert server.counters.dropped == {"recursor_failed": 1}

    run(scenario, Recursor(guesses), Recursor(EXAMPLE))


@pytest.mark.parametrize("first", [silent, rcode(2), rcode(5)], ids=["silent", "failed", "refused"])
def test_next_recursor_is_tried_after_a_failure(first: Respond) -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("www.example.com"))
        assert decode(response).answer == ["www.example.com. 300 IN A 192.0.2.1"]
        assert server.counters.dropped == {"recursor_failed": 1}

    run(scenario, Recursor(first), Recursor(EXAMPLE), timeout_s=0.2)


def test_dead_recursor_is_logged_and_skipped_until_it_recovers(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(recursion, "PROBE_TIMEOUT_S", 0.05)
    monkeypatch.setattr(recursion, "PROBE_INTERVAL_S", 0.01)
    caplog.set_level("INFO", "dns.recursor")
    dead = Recursor(silent)

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        await ask_udp(address, query("www.example.com"))
        await until(lambda: server.recursor_failures)
        (failure,) = server.recursor_failures
        assert failure.reason.startswith("no reply")
        asked = server.counters.dropped["recursor_failed"]
        await ask_udp(address, query("www.example.com"))
        assert server.counters.dropped["recursor_failed"] == asked
        dead.respond_udp = rcode(5)
        await until(lambda: not server.recursor_failures)
        assert [
            one.getMessage().rpartition(" is not responding")[0] for one in caplog.records[:1]
        ] == [f"recursor {failure.address[0]}:{failure.address[1]}"]
        assert [one.levelname for one in caplog.records] == ["WARNING", "INFO"]

    run(scenario, dead, Recursor(EXAMPLE), timeout_s=0.05)


def test_restarted_server_detects_a_dead_recursor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recursion, "PROBE_TIMEOUT_S", 0.05)

    async def scenario(server: DnsServer, _: tuple[str, int]) -> None:
        for _run in range(2):
            assert not server.recursor_failures
            await ask_udp(server.addresses[0], query("www.example.com"))
            await until(lambda: server.recursor_failures)
            await server.close()
            await server.start([("127.0.0.1", 0)])

    run(scenario, Recursor(silent), timeout_s=0.05)


def test_servfail_response_does_not_need_a_size_limit() -> None:
    config = DnsConfig(recursors=RecursorConfig(addresses=(("127.0.0.1", 53),)))
    responder = Client(FakeDirectory(), config).responder
    longest_name = ".".join(["a" * 63] * 3 + ["b" * 61])
    pending = responder.respond_udp(query(longest_name, opt=opt_record(512)), 0.0)
    assert isinstance(pending, Forward)
    response = responder.fail(pending.query)
    assert decode(response).rcode == "SERVFAIL"
    assert len(response) <= 512


def test_slow_name_does_not_mark_recursor_down() -> None:
    def only_the_root(packet: bytes) -> list[bytes]:
        return rcode(0)(packet) if packet[12] == 0 else []

    slow = Recursor(only_the_root)

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        await ask_udp(address, query("www.example.com"))
        await until(lambda: len(slow.asked) == 2)
        await ask_udp(address, query("www.example.com"))
        assert not server.recursor_failures
        assert len(slow.asked) >= 3

    run(scenario, slow, Recursor(EXAMPLE), timeout_s=0.1)


def test_nxdomain_does_not_fail_over() -> None:
    second = Recursor(EXAMPLE)

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("www.example.com"))
        assert decode(response).rcode == "NXDOMAIN"
        assert not second.asked

    run(scenario, Recursor(rcode(3)), second)


def test_servfail_when_all_recursors_fail() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("www.example.com", opt=opt_record(1232)))
        seen = decode(response)
        assert (seen.rcode, seen.flags) == ("SERVFAIL", "qr rd ra")
        assert seen.opt == (1232, 0, b"")

    run(scenario, Recursor(silent), Recursor(rcode(2)), timeout_s=0.1)


def test_unresponsive_recursor_does_not_delay_other_queries() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        external, in_zone = query("www.example.com"), query("web.service.svcmesh")
        # The second query is answered while the first is still pending.
        [(response, _)] = await ask_udp(address, external, in_zone)
        assert decode(response).answer == ["web.service.svcmesh. 0 IN A 10.0.0.1"]
        reader, writer = await asyncio.open_connection(*address)
        writer.write(framed(external) + framed(in_zone))
        assert decode(await read_framed(reader)).answer
        writer.close()
        await writer.wait_closed()

    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n1", "10.0.0.1"), "web", 80)
    run(scenario, Recursor(silent), directory=directory)


def test_queries_above_the_limit_fail_immediately() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        packets = [query(f"{number}.example.com") for number in range(5)]
        [(response, _)] = await ask_udp(address, *packets)
        assert decode(response).rcode == "SERVFAIL"
        assert server.counters.dropped == {"recursor_limit": 1}

    run(scenario, Recursor(silent), queries_max=4)


def truncated_reply(packet: bytes) -> list[bytes]:
    asked = DNSRecord.parse(packet)
    reply = asked.reply()
    reply.header.tc = 1
    return [reply.pack()]


def test_truncated_reply_is_retried_over_tcp_for_edns_clients() -> None:
    recursor = Recursor(truncated_reply, records(LONG))

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        packet = query("www.example.com", opt=opt_record(4096))
        [(response, _)] = await ask_udp(address, packet)
        assert len(decode(response).answer) == 60
        [(response, _)] = await ask_udp(address, query("www.example.com"))
        seen = decode(response)
        assert (seen.answer, "tc" in seen.flags) == ([], True)
        assert len(recursor.asked_tcp) == 1

    run(scenario, recursor)


def test_tcp_query_is_forwarded_over_tcp() -> None:
    recursor = Recursor(silent, records(LONG))

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        reader, writer = await asyncio.open_connection(*address)
        writer.write(framed(query("www.example.com")))
        # A client that half-closes the connection still gets its response.
        writer.write_eof()
        assert len(decode(await read_framed(reader)).answer) == 60
        writer.close()
        await writer.wait_closed()

    run(scenario, recursor)


def test_reply_above_client_size_limit_is_truncated() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("www.example.com"))
        seen = decode(response)
        assert (seen.answer, "tc" in seen.flags, seen.size) == ([], True, 33)

    run(scenario, Recursor(records(LONG)))


CHAIN = records("db.example.com. 60 CNAME x.example.net.\nx.example.net. 30 A 192.0.2.7")


@pytest.mark.parametrize("type_", ["A", "ANY"])
def test_service_hostname_is_resolved_through_recursors(type_: str) -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("db.service.svcmesh", type_))
        seen = decode(response)
        assert seen.flags == "qr aa rd ra"
        assert seen.answer == [
            "db.example.com. 0 IN CNAME x.example.net.",
            "db.service.svcmesh. 0 IN CNAME db.example.com.",
            "x.example.net. 0 IN A 192.0.2.7",
        ]

    run(scenario, Recursor(CHAIN), directory=alias_directory())


def test_srv_hostname_addresses_are_in_additional_section() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("db.service.svcmesh", "SRV"))
        seen = decode(response)
        assert seen.answer == ["db.service.svcmesh. 0 IN SRV 1 1 5432 db.example.com."]
        assert seen.additional == [
            "db.example.com. 0 IN CNAME x.example.net.",
            "x.example.net. 0 IN A 192.0.2.7",
        ]

    run(scenario, Recursor(CHAIN), directory=alias_directory())


def test_node_hostname_keeps_the_recursors_ttl() -> None:
    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("ext.node.svcmesh"))
        assert "x.example.net. 30 IN A 192.0.2.7" in decode(response).answer

    run(scenario, Recursor(CHAIN), directory=alias_directory())


def test_aaaa_query_resolves_hostname_with_aaaa() -> None:
    recursor = Recursor(records("db.example.com. 60 AAAA 2001:db8::7"))

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("db.service.svcmesh", "AAAA"))
        assert "db.example.com. 0 IN AAAA 2001:db8::7" in decode(response).answer
        assert QTYPE[DNSRecord.parse(recursor.asked[0]).q.qtype] == "AAAA"

    run(scenario, recursor, directory=alias_directory())


@pytest.mark.parametrize("junk", [b"\xc0", b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4\1", b"\xff" * 40, b""])
def test_malformed_recursor_reply_leaves_only_the_cname(junk: bytes) -> None:
    def respond(packet: bytes) -> list[bytes]:
        return [packet[:2] + b"\x81\x80" + b"\0\1\0\2\0\0\0\0" + packet[12:] + junk]

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("db.service.svcmesh"))
        assert decode(response).answer == ["db.service.svcmesh. 0 IN CNAME db.example.com."]
        assert server.counters.dropped["recursor_reply"] == 1

    run(scenario, Recursor(respond), directory=alias_directory())


def test_ptr_is_forwarded_only_for_unknown_addresses() -> None:
    recursor = Recursor(rcode(3))

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("1.0.0.10.in-addr.arpa", "PTR"))
        assert decode(response).answer == ["1.0.0.10.in-addr.arpa. 0 IN PTR n1.node.dc1.svcmesh."]
        assert not recursor.asked
        [(response, _)] = await ask_udp(address, query("9.9.9.9.in-addr.arpa", "PTR"))
        assert decode(response).rcode == "NXDOMAIN"
        assert len(recursor.asked) == 1

    run(scenario, recursor, directory=alias_directory())


class LoopingRecursor(Recursor):
    """Sends every query back to the server at `back_to`, or answers it if that is None."""

    def __init__(self) -> None:
        super().__init__(EXAMPLE)
        self.back_to: tuple[str, int] | None = None

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if data[2] & 0x80:
            return
        if self.back_to is None:
            super().datagram_received(data, addr)
        else:
            self.asked.append(data)
            self._transport.sendto(data, self.back_to)


def test_forwarding_loop_is_bounded_and_reported_until_fixed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(recursion, "PROBE_INTERVAL_S", 0.05)
    recursor = LoopingRecursor()

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        recursor.back_to = address
        await ask_udp(address, query("www.example.com"))
        await until(lambda: any(one.is_loop for one in server.recursor_failures))
        [(response, _)] = await ask_udp(address, query("www.example.com"))
        assert decode(response).rcode == "SERVFAIL"
        assert sum(b"example" in one for one in recursor.asked) <= recursion.DUPLICATES_MAX
        recursor.back_to = None
        await until(lambda: not server.recursor_failures)

    run(scenario, recursor, timeout_s=1.0)


@pytest.mark.parametrize(
    ("respond", "expected"),
    [(negative(0), ("NOERROR", 1)), (negative(3), ("NXDOMAIN", 1)), (rcode(2), ("SERVFAIL", 0))],
)
def test_cname_has_the_response_code_and_soa_of_its_target(
    respond: Respond, expected: tuple[str, int]
) -> None:
    directory = FakeDirectory()
    directory.add_node("db", "db.example.com")

    async def scenario(server: DnsServer, address: tuple[str, int]) -> None:
        [(response, _)] = await ask_udp(address, query("db.node.svcmesh"))
        seen = decode(response)
        assert seen.answer == ["db.node.svcmesh. 0 IN CNAME db.example.com."]
        assert (seen.rcode, len(seen.authority)) == expected

    run(scenario, Recursor(respond), directory=directory)
