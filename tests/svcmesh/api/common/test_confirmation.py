"""What a response says about the leader's confirmation, and which reads wait for the leader."""

from unittest.mock import AsyncMock

import pytest

from svcmesh.api.common.confirmation import marked, sync_for_read
from svcmesh.net.http.responses import empty_response
from svcmesh.routing.definition import UNCONFIRMED
from tests.svcmesh.api.direct import call_for


def test_only_an_unconfirmed_write_is_marked():
    assert UNCONFIRMED in marked(empty_response(), is_confirmed=False).headers
    assert UNCONFIRMED not in marked(empty_response(), is_confirmed=True).headers


@pytest.mark.parametrize(("target", "is_current"), [("/", True), ("/?consistent", False)])
async def test_only_a_consistent_read_needs_the_leader(agent, target, is_current):
    agent.confirmation = AsyncMock(**{"sync_with_leader.return_value": False})
    assert await sync_for_read(call_for(agent, target)) is is_current
