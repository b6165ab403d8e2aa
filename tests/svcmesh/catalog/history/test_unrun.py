"""A check that is critical only until its first result is a start, not a failure or a flap."""

import pytest
from msgspec.structs import replace

from tests.svcmesh.catalog.history.history import PASSING, History
from tests.svcmesh.catalog.view.nodes import put

TCP = replace(PASSING, id="tcp", type="tcp", output="connected")
ALIAS = replace(PASSING, id="alias", type="alias", output="All checks passing.")
MIRROR = replace(ALIAS, status="critical", output='Aliased check "tcp" failing: ')


def reset(check):
    return replace(check, status="critical", output="")


def outcome(history):
    """Return whether a failure is listed, and whether a check is flapping."""
    is_listed = any("critical" in line for line in history.reported())
    return is_listed, bool(history.log.unsteady.flapping(now_utc=history.now_utc))


def test_own_alias_that_mirrors_a_check_without_a_result_is_a_start():
    history = History(put(replace(MIRROR, output="down")), put(ALIAS), 1000)
    for _ in range(3):
        history.start()
        history.run(put(reset(ALIAS)), is_synced=False)
        history.run(put(MIRROR), 1, put(ALIAS), 45)
    assert len(history.reported()) == 2
    assert not history.log.unsteady.flapping(now_utc=history.now_utc)


@pytest.mark.parametrize(
    ("changes", "is_failure"),
    [
        ([reset(TCP)], False),
        ([reset(TCP), MIRROR], False),
        ([reset(TCP), replace(TCP, status="critical", output="refused")], True),
        ([reset(replace(TCP, type="script"))], True),
        ([MIRROR], True),
    ],
)
def test_check_that_its_agents_restart_has_reset_is_a_start(changes, is_failure):
    history = History(put(TCP), put(ALIAS))
    for _ in range(3):
        history.run(*map(put, changes), 5, put(TCP), put(ALIAS), 45)
    assert outcome(history) == (is_failure, is_failure)


def test_alias_that_mirrors_a_new_check_without_a_result_is_a_start():
    new = replace(PASSING, id="new", type="ttl", output="ok")
    history = History(put(ALIAS), put(reset(new)), put(MIRROR), 1, put(new), put(ALIAS))
    assert outcome(history) == (False, False)
