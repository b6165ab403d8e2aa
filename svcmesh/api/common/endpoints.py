"""The endpoints of the API: each says all about itself where it is added.

That is who may call it, and what becomes of `?dc=`: neither can be forgotten.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from operator import attrgetter

from msgspec import Struct

from svcmesh.acl.resolver import AclResolver
from svcmesh.api.common import blocking
from svcmesh.api.common.acl_middleware import admitting
from svcmesh.api.common.authorization import Permission
from svcmesh.api.common.blocking import ReadService
from svcmesh.api.common.forwarding import DatacenterForwarder, DcForwarding, elsewhere
from svcmesh.api.common.parameters import check_ours
from svcmesh.api.components import AgentComponents, Call, Handler
from svcmesh.net.http.messages import Answer
from svcmesh.net.http.routing import Router

__all__ = ["DcForwarding", "Endpoint", "Endpoints"]


class Endpoint(Struct, frozen=True):
    """What was said of a method and path."""

    path: str
    permission: Permission
    dc: DcForwarding


class Endpoints:
    """All of them. Filled once, at the start."""

    def __init__(self, reads: ReadService, judge: AclResolver | None) -> None:
        self.router = Router[AgentComponents]()
        self.reads = reads
        """For answers that can be waited for."""
        self.said: dict[tuple[str, str], Endpoint] = {}
        """By method and path; one that ends in a slash takes an argument."""
        self._judge, self._forwarder = judge, DatacenterForwarder()

    @property
    def have_access_control(self) -> bool:
        """Whether requests are judged by their tokens."""
        return self._judge is not None

    def add(
        self,
        method: str,
        path: str,
        handler: Handler,
        permission: Permission,
        dc: DcForwarding,
        *,
        argument: str = "",
        body_max: Callable[[AgentComponents], int] = attrgetter(
            "config.limits.http_max_request_body_size"
        ),
    ) -> None:
        """Have `handler` answer one method of a path; one that ends in a slash takes an argument.

        `permission` is what a token needs, and `body_max` how many bytes a body may have. With an
        `argument`, such as "node name", there has to be one: the error names it.
        """
        self.said[method, path] = Endpoint(path, permission, dc)
        here = handler if self._judge is None else admitting(self._judge, path, handler, permission)
        is_passed_on = dc not in (DcForwarding.OURS, DcForwarding.IN_BODY)

        def handle(call: Call) -> Answer | Awaitable[Answer]:
            check_ours(call)
            if is_passed_on and (name := elsewhere(call)):
                return self._forwarder.forward(call, name, dc)
            return here(call)

        self.router.add(method, path, handle, plain=here, body_max=body_max, argument=argument)

    def add_read(
        self, path: str, endpoint: blocking.Endpoint, permission: Permission, argument: str = ""
    ) -> None:
        """Have a read of the catalog answer GET; data centers, waiting and caching need no word."""
        answer = partial(self.reads.answer, endpoint=endpoint)
        self.add("GET", path, answer, permission, DcForwarding.CATALOG, argument=argument)
