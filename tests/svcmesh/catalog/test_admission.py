"""What counts toward the catalog's quotas, and where they end."""

from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from svcmesh.catalog.admission import CLIENT_WRITERS_MAX, HOST, Admission, Quota, growth_of
from svcmesh.catalog.records import CheckRecord, Kind
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.entries import RecordKey, Usage
from svcmesh.errors import ConfigError

CHECK = CheckRecord("c", "c", "passing")
LIMITS = replace(HOST, records_max=10, bytes_max=100)


@pytest.mark.parametrize(
    ("used", "room"), [(Usage(4, 40), Usage(6, 60)), (Usage(11, 101), Usage(0, 0))]
)
def test_quota_admits_exactly_its_free_room(used, room):
    quota = Quota(LIMITS, lambda: used)
    quota.check(room)
    for excess in Usage(room.records + 1, 0), Usage(0, room.size_bytes + 1):
        with pytest.raises(ConfigError, match="is reached"), quota.reserve(excess):
            pass


@pytest.mark.parametrize(
    ("replacements", "growth"),
    [
        ([(None, CHECK)] * 2, (2, 2 * len(encode_body(CHECK)))),
        ([(None, CHECK), (CHECK, None)], (0, 0)),
        ([(CHECK, replace(CHECK, status="critical", output="refused"))], (0, 0)),
        ([(CHECK, replace(CHECK, name="cde", output="refused"))], (0, 2)),
    ],
)
def test_growth_is_the_net_change_without_check_results(replacements, growth):
    assert growth_of(replacements) == growth


def test_stored_external_record_can_be_rewritten_in_any_case_although_the_quota_is_full():
    stored = {RecordKey("db", Kind.CHECK, "c"): SimpleNamespace(body=CHECK)}
    external = SimpleNamespace(winner=stored.get, usage=lambda: Usage(10, 100))
    admission = Admission(SimpleNamespace(external=external), "n1")
    admission.external.limits = LIMITS
    admission.check_external("DB", [CHECK])
    with pytest.raises(ConfigError, match="is reached"):
        admission.check_external("other", [CHECK])


@pytest.mark.parametrize(
    ("own_writes", "writer_count", "is_short"),
    [
        (0, CLIENT_WRITERS_MAX - 1, False),
        (0, CLIENT_WRITERS_MAX, True),
        (1, CLIENT_WRITERS_MAX, False),
    ],
)
def test_limit_on_writers_applies_only_to_a_new_writer(own_writes, writer_count, is_short):
    replica = Mock(written_external=(None, own_writes), external=Mock(writer_count=writer_count))
    assert Admission(replica, "n1").is_short_of_writers is is_short


def test_reserved_room_is_unavailable_until_the_request_ends_even_with_an_error():
    quota = Quota(LIMITS, lambda: Usage(0, 0))
    with suppress(OSError), quota.reserve(Usage(4, 40)):
        quota.check(Usage(6, 60))
        for excess in Usage(7, 0), Usage(0, 61):
            with pytest.raises(ConfigError, match="is reached"):
                quota.check(excess)
        raise OSError
    quota.check(Usage(10, 100))


def test_each_budget_applies_to_its_own_quota():
    admission = Admission(Mock(), "n1")
    admission.set_budgets(host_bytes=1, external_bytes=2)
    assert (admission.host.limits.bytes_max, admission.external.limits.bytes_max) == (1, 2)
