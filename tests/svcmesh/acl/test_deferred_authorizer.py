"""An operation is repeated until all of its permissions are decided, but not endlessly."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.acl.deferred_authorizer import ATTEMPTS_MAX, IS_DECIDING, UndecidedError, decided
from svcmesh.errors import SvcmeshError


@pytest.mark.parametrize("is_async", [False, True])
async def test_operation_is_repeated_after_the_decision_has_been_fetched(is_async: bool) -> None:
    decide = AsyncMock()

    def begin() -> object:
        assert IS_DECIDING.get()
        if not decide.await_count:
            raise UndecidedError(decide)
        return asyncio.sleep(0, "done") if is_async else "done"

    assert await decided(begin) == "done"
    assert not IS_DECIDING.get()


async def test_operation_that_stays_undecided_fails() -> None:
    begin = Mock(side_effect=UndecidedError(AsyncMock()))
    with pytest.raises(SvcmeshError, match="too many"):
        await decided(begin)
    assert begin.call_count == ATTEMPTS_MAX
    assert not IS_DECIDING.get()
