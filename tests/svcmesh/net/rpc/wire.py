"""Lets tests send, serve and fake RPCs as plain msgpack values, which need no declaration."""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import cache, wraps
from typing import Any

from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.net.rpc import AllowedCallers, Rpc, RpcMethod, RpcMethods
from svcmesh.net.rpc.packing import pack, unpack_untrusted

RawHandler = Callable[[Any, float], Awaitable[Any]]


class _Raw(Rpc[Any], frozen=True):
    CALLERS = AllowedCallers.ALL
    IS_BARE = True

    value: Any

    @classmethod
    def from_body_untrusted(cls, body: Any) -> _Raw:
        return cls(body)


@cache
def _raw_type(method: str) -> type[_Raw]:
    return type(_Raw)("Raw", (_Raw,), {"METHOD": method})


def raw(method: str, body: object = None) -> Any:
    """Return a request or notification with any name and body. Its response is not validated."""
    return _raw_type(method)(body)


class RawMethods(Mapping[str, RpcMethod]):
    """Methods that are open to all, whose handlers receive plain bodies and can be replaced."""

    def __init__(self, handlers: Mapping[str, RawHandler]) -> None:
        self._handlers = handlers

    def __getitem__(self, name: str) -> RpcMethod:
        handler = self._handlers[name]
        return RpcMethod(_raw_type(name), lambda request, left_s: handler(request.value, left_s))

    def __iter__(self) -> Iterator[str]:
        return iter(self._handlers)

    def __len__(self) -> int:
        return len(self._handlers)


def received(value: object) -> Any:
    """Return `value` as it arrives at another agent."""
    return unpack_untrusted(pack(value))


def handler_of(methods: RpcMethods, name: str) -> RawHandler:
    """Return a function that passes a body to a server without ACLs, and returns the response."""
    call = authorized_methods(methods, None).calls[name]

    async def handle(body: object, timeout_s: float) -> Any:
        return received(await call(received(body), timeout_s))

    return handle


def on_the_wire(call: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    """Let a fake `call(self, to, method, body, ...)` stand in for `RpcPool.call`."""

    @wraps(call)
    async def typed(self: object, to: object, request: Rpc[Any], **options: object) -> Any:
        response = await call(self, to, request.METHOD, received(request.body()), **options)
        return request.response_untrusted(received(response))

    return typed
