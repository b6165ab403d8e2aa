"""The token that a remote command is authorized with, and the errors that it reports."""

from unittest.mock import AsyncMock, call

import pytest

from svcmesh.acl.records import ANONYMOUS
from svcmesh.acl.resolver import UnknownTokenError
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.cluster.remote_commands.command import Action, RemoteCommand, RemoteCommandError
from svcmesh.cluster.remote_commands.executor import CommandExecutor
from svcmesh.errors import StorageError, UnknownServiceError
from svcmesh.net.rpc.token_context import TOKEN


@pytest.mark.parametrize(
    ("secret", "accessor", "lookup"),
    [
        ("secret", None, call.find("secret")),
        (None, None, call.find("")),
        ("agent", "caller", call.find_accessor("caller")),
        ("agent", "", call.find_accessor(ANONYMOUS)),
    ],
)
async def test_command_is_denied_if_the_callers_token_is_unknown(secret, accessor, lookup):
    local, resolver = AsyncMock(), AsyncMock()
    resolver.find.side_effect = resolver.find_accessor.side_effect = UnknownTokenError
    TOKEN.set(secret)
    with pytest.raises(RemoteCommandError) as caught:
        await CommandExecutor(local, resolver, Readiness(Sync.COMPLETE), node_name="c").execute(
            RemoteCommand("c", Action.DEREGISTER), accessor
        )
    assert (caught.value.http_status, resolver.mock_calls, local.mock_calls) == (403, [lookup], [])


@pytest.mark.parametrize(
    ("action", "error", "status", "text"),
    [
        (Action.DEREGISTER, UnknownServiceError("web"), 404, "No service"),
        (Action.DEREGISTER, StorageError("disk full"), 500, "disk full"),
        ("reboot", None, 500, "does not support"),
    ],
)
async def test_command_that_was_not_applied_is_an_error(action, error, status, text):
    local = AsyncMock(**{"deregister_service.side_effect": error})
    with pytest.raises(RemoteCommandError, match=text) as caught:
        await CommandExecutor(local, None, Readiness(Sync.COMPLETE), node_name="c").execute(
            RemoteCommand("c", action, "web")
        )
    assert (caught.value.http_status, str(caught.value)) == (status, caught.value.text)
