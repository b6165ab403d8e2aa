"""Tests the messages of the `svcmesh doctor` network tests."""

import pytest

from gossip.config import SwimConfig
from gossip.driver.diagnosis import PINGS, Diagnosis
from gossip.types import Address, MemberName
from svcmesh.diagnostics.doctor import (
    PLAIN,
    encryption_problems,
    failed_problems,
    fingerprint,
    network_problems,
)


def make_diagnosis(
    *,
    udp_rtt_s: float | None = 0.001,
    udp_lost: int = 0,
    datagram_bytes: int = 1400,
    tcp_rtt_s: float | None = 0.002,
    tcp_error: str = "",
) -> Diagnosis:
    return Diagnosis(
        MemberName("n2"),
        Address("127.0.0.2", 8301),
        udp_rtt_s,
        udp_lost,
        datagram_bytes,
        tcp_rtt_s,
        tcp_error,
    )


@pytest.mark.parametrize(
    ("diagnosis", "words"),
    [
        (make_diagnosis(), []),
        (
            make_diagnosis(udp_rtt_s=None, udp_lost=PINGS, datagram_bytes=0),
            ["UDP port 8301 is blocked"],
        ),
        (make_diagnosis(udp_rtt_s=None), ["advertised address 10.0.0.9 is unreachable"]),
        (make_diagnosis(udp_lost=1), ["1 of 3 UDP pings were lost"]),
        (make_diagnosis(udp_lost=2, datagram_bytes=0), ["2 of 3 UDP pings were lost"]),
        (
            make_diagnosis(tcp_rtt_s=None, tcp_error="connection refused"),
            ["no answer over TCP: connection"],
        ),
        (
            make_diagnosis(
                udp_rtt_s=None, tcp_rtt_s=None, tcp_error="i/o timeout", datagram_bytes=0
            ),
            ["does not answer at all (i/o timeout)"],
        ),
        (make_diagnosis(datagram_bytes=1200), ["datagrams above 1200 bytes do not arrive"]),
        (make_diagnosis(datagram_bytes=1200), ["MTU to 1448 or allow IP fragments"]),
        (make_diagnosis(udp_rtt_s=0.4), ["slow: 400 ms"]),
        (make_diagnosis(udp_rtt_s=0.4, datagram_bytes=576), ["above 576", "slow"]),
    ],
)
def test_each_network_problem_is_reported_once(diagnosis: Diagnosis, words: list[str]) -> None:
    problems = network_problems(diagnosis, SwimConfig(), own_address="10.0.0.9")
    assert len(problems) == len(words)
    for problem, word in zip(problems, words, strict=True):
        assert word in problem


@pytest.mark.parametrize(
    ("timeout_s", "rtt_s", "is_slow"), [(1.5, 0.4, False), (1.5, 0.8, True), (0.1, 0.2, False)]
)
def test_slow_round_trip_depends_on_the_probe_timeout(timeout_s, rtt_s, is_slow) -> None:
    config = SwimConfig(probe_interval_s=3, probe_timeout_s=timeout_s)
    problems = network_problems(make_diagnosis(udp_rtt_s=rtt_s), config, own_address="10.0.0.9")
    assert bool(problems) is is_slow


def test_failed_member_is_reported_even_if_it_responds() -> None:
    gone = make_diagnosis(udp_rtt_s=None, tcp_rtt_s=None, tcp_error="connection refused")
    assert failed_problems(gone, ["does not answer at all"]) == [
        "has failed, and does not answer at all (connection refused)"
    ]
    assert failed_problems(make_diagnosis(), ["slow"]) == [
        "is listed as failed, but answers this agent",
        "slow",
    ]


@pytest.mark.parametrize(
    ("seal", "own", "problems"),
    [
        ("aa", "aa", []),
        (PLAIN, PLAIN, []),
        (PLAIN, "aa", ["sends plain text"]),
        ("aa", PLAIN, ["encrypts, but this agent does not"]),
        ("bb", "aa", ["encrypts with key bb"]),
    ],
)
def test_member_with_different_encryption_is_reported(
    seal: str, own: str, problems: list[str]
) -> None:
    assert encryption_problems(seal, own=own) == problems


def test_fingerprint_distinguishes_keys_without_revealing_them() -> None:
    key = bytes(range(16))
    assert fingerprint(key) == fingerprint(key) != fingerprint(key[::-1])
    assert key.hex() not in fingerprint(key)
    assert fingerprint(None) == PLAIN
