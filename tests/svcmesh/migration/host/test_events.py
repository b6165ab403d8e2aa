import pytest

from svcmesh.errors import DecodeError
from svcmesh.migration.host.events import (
    HostEvent,
    HostEventType,
    StoreEvent,
    StoreEventType,
    pack,
    unpack_untrusted,
)


def test_words_are_json_that_other_releases_know() -> None:
    said = StoreEvent(StoreEventType.END, 3, "s1")
    assert pack(said) == b'{"say":"end","attempt":3,"leader":"s1"}'
    assert unpack_untrusted(b'{"say":"end","attempt":3,"leader":"s1","new":1}', StoreEvent) == said
    answer = HostEvent(HostEventType.WAITS, "s2")
    assert unpack_untrusted(pack(answer), HostEvent) == answer


@pytest.mark.parametrize(
    "payload", [b"", b"{}", b"\xff", b'{"say":"dance"}', b'{"say":"end","attempt":"x"}', b"[1]"]
)
def test_an_event_of_somebody_else_is_no_word(payload: bytes) -> None:
    with pytest.raises(DecodeError, match="migration-word"):
        unpack_untrusted(payload, StoreEvent)
