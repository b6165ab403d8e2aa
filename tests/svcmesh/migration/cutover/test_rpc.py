"""A cutover request when no leader is reachable."""

from random import Random

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.migration.cutover.request import CutoverRequest
from svcmesh.migration.cutover.rpc import CutoverRpc
from tests.support.builders import new_forwarder, new_rpc_pool


@pytest.mark.parametrize("missing", ["svcmesh has no server", None])
async def test_error_explains_why_there_is_no_leader(missing: str | None) -> None:
    async def why() -> str | None:
        return missing

    forwarder = new_forwarder(new_rpc_pool(), list, None, Random(1))
    calls = CutoverRpc(forwarder, None, lambda: False, why)
    with pytest.raises(SvcmeshError, match=missing or "No cluster leader"):
        await calls.begin(CutoverRequest(token="operator"))
