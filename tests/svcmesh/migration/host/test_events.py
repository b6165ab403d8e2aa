import pytest

from svcmesh.errors import DecodeError
from svcmesh.migration.host.events import (
    HostSays,
    HostWord,
    StoreSays,
    StoreWord,
    pack,
    unpack_untrusted,
)


def test_words_are_json_that_other_releases_know() -> None:
    said = StoreSays(StoreWord.END, 3, "s1")
    assert pack(said) == b'{"say":"end","attempt":3,"leader":"s1"}'
    assert unpack_untrusted(b'{"say":"end","attempt":3,"leader":"s1","new":1}', StoreSays) == said
    answer = HostSays(HostWord.WAITS, "s2")
    assert unpack_untrusted(pack(answer), HostSays) == answer


@pytest.mark.parametrize(
    "payload", [b"", b"{}", b"\xff", b'{"say":"dance"}', b'{"say":"end","attempt":"x"}', b"[1]"]
)
def test_an_event_of_somebody_else_is_no_word(payload: bytes) -> None:
    with pytest.raises(DecodeError, match="migration-word"):
        unpack_untrusted(payload, StoreSays)
