"""An unset shell variable is rejected before the command contacts the agent."""

from collections.abc import Callable

import pytest

from tests.cli.conftest import Result, StubApi


@pytest.mark.parametrize(
    "line",
    [
        "lock _ true", "lock a _", "watch -type=nodes _", "validate _", "join _", "force-leave _",
        "services register _", "services deregister _", "session destroy _", "snapshot save _",
        "snapshot agent _", "intention create _ db", "lock / true",
    ],
)  # fmt: skip
def test_empty_argument_is_rejected(api: StubApi, run: Callable[..., Result], line: str) -> None:
    result = run(*("" if word == "_" else word for word in line.split()))
    assert (result.status, api.requests) == (1, [])
    assert "must not be empty" in result.err
