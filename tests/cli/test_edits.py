"""The text of a changed routing policy. The web UI's tests check the same cases."""

import pytest

from cli.commands.edits import describe_edits

POLICY_CHANGES = [
    ("a=1, b=9, fail-open", "a=5, b=9, fail-open", "a=1 → a=5"),
    ("a=1, b=9", "a=1, b=9, failover c", "adds failover c"),
    ("prefer zone, fail-open", "prefer zone", "drops fail-open"),
    (
        "failover a, failover b, weighted",
        "failover b, failover a, weighted",
        "failover a, failover b → failover b, failover a",
    ),
    ("a=1, …", "a=2, …", "a=1 → a=2"),
    ("…", "…", "changed"),
    ("", "a=1, b=9", "none → a=1, b=9"),
    ("a=1, b=9", "", "a=1, b=9 → none"),
]


@pytest.mark.parametrize(("old", "new", "text"), POLICY_CHANGES)
def test_policy_change_shows_only_the_settings_that_differ(old: str, new: str, text: str) -> None:
    edit = {"What": "routing policy", "From": old, "To": new}
    assert describe_edits([edit]) == f"routing policy {text}"
