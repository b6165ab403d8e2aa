"""Paths of Consul's API that answer with a refusal: what is not built yet, and what never will be.

Of Consul's service mesh there are no gateways, and nothing that sends a part of the calls to
another service.
"""

from typing import Final

from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.permissions import OPEN
from svcmesh.api.components import Call, Handler
from svcmesh.net.http.messages import ApiError, Response

UNBUILT: Final = {
    "/v1/discovery-chain/": ("GET POST", "there are no discovery chains"),
    "/v1/internal/ui/gateway-intentions/": ("GET", "there are no gateways"),
}
"""By path, or prefix that ends in a slash: the methods that Consul knows, and why we refuse."""


def add_routes(endpoints: Endpoints) -> None:
    """Refuse what is not built."""
    for path, (methods, why) in UNBUILT.items():
        for method in methods.split():
            endpoints.add(method, path, _refusal(why), OPEN, DcForwarding.OURS)


def _refusal(text: str) -> Handler:
    async def refuse(_: Call) -> Response:
        raise ApiError(501, text)

    return refuse
