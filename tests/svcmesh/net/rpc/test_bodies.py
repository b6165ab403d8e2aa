import sys
from contextlib import suppress
from typing import Any

import pytest

from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import read_untrusted


@pytest.mark.parametrize("body", ["text", "\udc80", [1], None, 1.5])
def test_value_of_the_wrong_type_is_rejected(body: object) -> None:
    with pytest.raises(DecodeError) as refused:
        read_untrusted(body, int, "a-reason")
    assert refused.value.reason == "a-reason"


def test_non_utf8_string_is_preserved() -> None:
    assert read_untrusted(["\udc80"], tuple[str, ...], "a-reason") == ("\udc80",)


def test_deeply_nested_list_is_read_or_rejected() -> None:
    body: list[Any] = []
    for _ in range(sys.getrecursionlimit()):
        body = [body]
    with suppress(DecodeError):
        assert read_untrusted(body, tuple[Any], "a-reason") == (body[0],)
