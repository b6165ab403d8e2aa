"""Authorizes and executes remote commands on the target agent."""

from collections.abc import Awaitable
from typing import Final

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.catalog_permissions import service_permissions
from svcmesh.acl.records import ANONYMOUS
from svcmesh.acl.resolver import AclResolver, AclUnavailableError, ResolvedToken, UnknownTokenError
from svcmesh.catalog.readiness import Readiness
from svcmesh.cluster.remote_commands.command import Action, RemoteCommand, RemoteCommandError
from svcmesh.errors import StorageError, UnknownServiceError
from svcmesh.net.rpc import ErrorCode
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.services.local import LocalState

NOT_REPLICATED_HINT: Final = (
    ": the target agent knows only replicated tokens. If the token is new, try again. If its "
    "secret ID is not a random UUID, use another token, or run the command on that agent"
)


class CommandExecutor:
    """Authorizes and executes remote commands on this agent's node and services."""

    def __init__(
        self,
        local: LocalState,
        resolver: AclResolver | None,
        readiness: Readiness,
        *,
        node_name: str,
    ) -> None:
        self._local, self._resolver, self._node_name = local, resolver, node_name
        self._readiness = readiness

    async def execute(self, command: RemoteCommand, accessor: str | None = None) -> bool:
        """Authorize a command for the token with this accessor ID, then execute it.

        If `accessor` is None, the current request's token is used. Return whether the leader has
        confirmed the change.

        Raises:
            RemoteCommandError: The command was denied or failed.
        """
        if refusal := self._readiness.refusal:
            raise RemoteCommandError(ErrorCode.FAILED, f"{self._node_name}: {refusal}")
        if (resolver := self._resolver) is not None:
            if accessor is None:
                token = await resolved_token(resolver.find(TOKEN.get() or ""))
            else:
                lookup = resolver.find_accessor(accessor or ANONYMOUS)
                token = await resolved_token(lookup, hint=NOT_REPLICATED_HINT)
            self._authorize(command, token, resolver)
        await self._apply(command)
        return await self._local.confirm()

    def _authorize(
        self, command: RemoteCommand, token: ResolvedToken, resolver: AclResolver
    ) -> None:
        service = self._local.running.owner(command.service_id)
        needs = [RequiredAccess(Resource.NODE, AccessLevel.WRITE, self._node_name)]
        if service is not None:
            needs = service_permissions(service)
        if (need := token.authorizer.first_missing(needs)) is not None:
            what = f"{command.action} of {command.service_id or 'the node'}, sent via another agent"
            raise RemoteCommandError(ErrorCode.DENIED, resolver.deny(token, need, what))

    async def _apply(self, command: RemoteCommand) -> None:
        local, service_id = self._local, command.service_id
        try:
            match command.action:
                case Action.BEGIN_MAINTENANCE:
                    await local.set_maintenance(
                        service_id, command.reason, ends_utc=command.ends_utc
                    )
                case Action.END_MAINTENANCE:
                    await local.set_maintenance(service_id, None)
                case Action.DEREGISTER:
                    await local.deregister_service(service_id)
                case action:
                    text = f"the version on {self._node_name} does not support {action!r:.40}"
                    raise RemoteCommandError(ErrorCode.FAILED, text)
        except UnknownServiceError as error:
            text = f'No service registered with ID "{service_id}" on {self._node_name}'
            raise RemoteCommandError(ErrorCode.UNKNOWN_SERVICE, text) from error
        except StorageError as error:
            raise RemoteCommandError(ErrorCode.FAILED, f"{self._node_name}: {error}") from error


async def resolved_token(lookup: Awaitable[ResolvedToken], *, hint: str = "") -> ResolvedToken:
    """Await an ACL token lookup and return the resolved token.

    `hint` is appended to the error message if the token cannot be resolved.

    Raises:
        RemoteCommandError: The token is unknown or cannot be resolved.
    """
    try:
        return await lookup
    except UnknownTokenError as error:
        raise RemoteCommandError(ErrorCode.DENIED, str(error)) from error
    except AclUnavailableError as error:
        raise RemoteCommandError(ErrorCode.FAILED, f"{error}{hint}") from error
