"""A client agent that is waiting for `auto_encrypt` does not warn that servers reject it."""

import asyncio

import pytest

from svcmesh.agent.enrollment.messages import Hello
from svcmesh.net.rpc import RpcRefusedError
from svcmesh.net.rpc.frames import rejection_frame
from tests.support.builders import new_rpc_pool


@pytest.mark.parametrize("was_waiting", [True, False])
async def test_rejection_is_logged_only_if_the_connection_began_with_a_certificate(
    was_waiting: bool, caplog: pytest.LogCaptureFixture
) -> None:
    pool = new_rpc_pool()
    pool.awaits_certificate = was_waiting

    def reject(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The certificate arrives while the server is rejecting the connection.
        pool.awaits_certificate = False
        writer.write(rejection_frame("it has no certificate"))
        writer.close()

    async with await asyncio.start_server(reject, "127.0.0.1", 0) as server:
        with pytest.raises(RpcRefusedError):
            await pool.call(server.sockets[0].getsockname(), Hello(), timeout_s=30)
        await pool.close()
    assert ("no connection to" in caplog.text) is not was_waiting
