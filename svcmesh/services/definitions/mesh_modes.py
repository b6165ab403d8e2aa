"""Parses the mode fields that proxies, upstreams and config entries share.

Each field selects an unsupported feature, except for the one value that describes what svcmesh
always does. That value is accepted, and returned to clients as it was written.
"""

from msgspec import Struct

from svcmesh.lib.golang.json_fields import JsonFields


class MeshGateway(Struct, frozen=True, rename="pascal", omit_defaults=True):
    mode: str = ""

    @property
    def is_used(self) -> bool:
        """Whether calls to other datacenters would pass through a gateway."""
        return self.mode in ("local", "remote")


def read_mode(fields: JsonFields, name: str, supported: str, feature: str) -> str:
    """Return the value of the field `name`, which is `supported` or empty.

    Raises:
        FieldError: The field has a different value, which requires `feature`.
    """
    mode = fields.string(name)
    if mode not in ("", supported):
        raise fields.error(f"{name}: {feature} are not supported: expected {supported!r}")
    return mode


def read_proxy_mode(fields: JsonFields) -> str:
    """Read the `Mode` field of a proxy or config entry, which must be empty or `direct`."""
    return read_mode(fields, "Mode", "direct", "transparent proxies")


def read_mesh_gateway(fields: JsonFields, *, is_checked_later: bool = False) -> MeshGateway:
    """Return the value of `MeshGateway`. Raise `FieldError` if it may require a gateway.

    With `is_checked_later`, accept every valid mode. The caller must then reject a gateway for
    calls that leave the datacenter.
    """
    gateway = fields.nested("MeshGateway")
    if gateway is None:
        return MeshGateway()
    mode = gateway.string("Mode")
    gateway.finish()
    if mode not in ("", "none") and not (is_checked_later and MeshGateway(mode).is_used):
        raise fields.error("MeshGateway: mesh gateways are not supported: expected the mode 'none'")
    return MeshGateway(mode)
