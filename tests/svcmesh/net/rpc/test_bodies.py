import sys
from contextlib import suppress
from typing import Any

import pytest

from svcmesh.errors import DecodeError
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.bodies import read_call_untrusted, read_untrusted


@pytest.mark.parametrize("body", ["text", "\udc80", [1], None, 1.5])
def test_what_is_of_another_form_is_refused(body: object) -> None:
    with pytest.raises(DecodeError) as refused:
        read_untrusted(body, int, "a-reason")
    assert refused.value.reason == "a-reason"


def test_text_that_is_no_unicode_stays_as_it_came() -> None:
    assert read_untrusted(["\udc80"], tuple[str, ...], "a-reason") == ("\udc80",)


def test_who_calls_with_another_form_is_told() -> None:
    with pytest.raises(RpcError, match=r"^a\.method: Expected `int`, got `str`") as refused:
        read_call_untrusted(["text"], tuple[int], "a.method")
    assert refused.value.code == "refused"


def test_lists_in_lists_are_read_or_refused_however_deep_they_are() -> None:
    body: list[Any] = []
    for _ in range(sys.getrecursionlimit()):
        body = [body]
    with suppress(DecodeError):
        assert read_untrusted(body, tuple[Any], "a-reason") == (body[0],)
