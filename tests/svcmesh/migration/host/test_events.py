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


def test_payloads_are_json_compatible_across_releases() -> None:
    event = StoreEvent(StoreEventType.END, 3, "s1")
    assert pack(event) == b'{"say":"end","attempt":3,"leader":"s1"}'
    assert unpack_untrusted(b'{"say":"end","attempt":3,"leader":"s1","new":1}', StoreEvent) == event
    answer = HostEvent(HostEventType.WAITS, "s2")
    assert unpack_untrusted(pack(answer), HostEvent) == answer


@pytest.mark.parametrize(
    "payload", [b"", b"{}", b"\xff", b'{"say":"dance"}', b'{"say":"end","attempt":"x"}', b"[1]"]
)
def test_invalid_payload_is_rejected(payload: bytes) -> None:
    with pytest.raises(DecodeError, match="migration-word"):
        unpack_untrusted(payload, StoreEvent)
