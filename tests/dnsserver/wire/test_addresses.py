"""Conversion of addresses and names between text and bytes."""

import sys
from collections.abc import Callable

import pytest

from dnsserver.wire.addresses import normalize_address, pack_address
from dnsserver.wire.labels import encode_name

LONGEST = "ffff:ffff:ffff:ffff:ffff:ffff:255.255.255.255"


def test_longest_ipv6_notation_is_accepted() -> None:
    assert pack_address(LONGEST) == b"\xff" * 16
    assert normalize_address(LONGEST) == "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"


@pytest.mark.parametrize("function", [pack_address, normalize_address, encode_name])
def test_overlong_input_is_not_cached(function: Callable[[str], object]) -> None:
    text = "host-" * 10_000
    holders = sys.getrefcount(text)
    assert function(text) is None
    assert sys.getrefcount(text) == holders
