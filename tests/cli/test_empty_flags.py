"""An empty flag value, as from an unset shell variable, does not widen what a command changes."""

import pytest

from tests.cli.conftest import Run, StubApi


@pytest.mark.parametrize(
    "command",
    [
        "maint -enable -service=",
        "maint -disable -service=",
        "maint -enable -node=",
        "services deregister -id=web -node=",
        "event -name=deploy -node=",
        "event -name=deploy -service=",
        "event -name=deploy -service=web -tag=",
        "why db -from=",
    ],
)
def test_empty_flag_is_rejected_before_any_request(run: Run, api: StubApi, command: str) -> None:
    args = command.split()
    result = run(*args)
    assert result.status == 1
    assert f"{args[-1].rstrip('=')} must not be empty" in result.err
    assert api.requests == []
