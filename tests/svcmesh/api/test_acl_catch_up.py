"""An ACL write in a secondary datacenter returns once it has been replicated back."""

import asyncio
from typing import Any
from unittest.mock import MagicMock

from svcmesh.api.acl.forwarding import CATCH_UP_S, GLOBAL_INDEX, at_acl_leader
from svcmesh.net.http.messages import Response
from tests import virtual


def test_wait_for_replication_grows_with_the_round_trip_time() -> None:
    call = MagicMock(origin=None)
    components = call.components
    components.store.access.is_server, components.acl_resolver = False, None
    components.remote.round_trip_s.return_value = 0.7
    status = components.acl_replication
    status.failure, status.index = "", 0

    async def main() -> None:
        asyncio.get_running_loop().call_later(CATCH_UP_S + 1, setattr, status, "index", 7)
        write: Any = at_acl_leader(lambda _: Response(b"", {GLOBAL_INDEX: "7"}), is_write=True)
        await write(call)
        assert status.index == 7

    virtual.run(main())
