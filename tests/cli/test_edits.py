"""The text of a changed routing policy. The web UI's tests check the same cases."""

import pytest

from cli.commands.edits import describe_edits
from tests.cli.routing_policies import POLICY_CHANGES


@pytest.mark.parametrize(("old", "new", "text"), POLICY_CHANGES)
def test_policy_change_shows_only_the_settings_that_differ(old: str, new: str, text: str) -> None:
    edit = {"What": "routing policy", "From": old, "To": new}
    assert describe_edits([edit]) == f"routing policy {text}"
