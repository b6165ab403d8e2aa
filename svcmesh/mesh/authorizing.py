"""Decides whether a client certificate's service may connect to a target, and explains why."""

from typing import Final

from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import duration_string
from svcmesh.mesh.mesh import Mesh

OLD_S: Final = 60.0
"""A decision mentions the replica's age if no server has confirmed it for this long."""
SPIFFE: Final = "spiffe://"


class NoCallerError(SvcmeshError):
    """A certificate URI is not a valid SPIFFE service identifier."""


class AuthorizeResult(Struct, frozen=True):
    """Whether a connection is allowed, and why."""

    is_allowed: bool
    reason: str


def caller_of(uri: str) -> tuple[str, str]:
    """Return the trust domain and service of a SPIFFE URI, or raise NoCallerError."""
    match uri.removeprefix(SPIFFE).split("/"):
        case [domain, "ns", _, "dc", _, "svc", service] if uri.startswith(SPIFFE) and service:
            return domain, service
        case _:
            raise NoCallerError(f"ClientCertURI not a valid Service identifier: {uri[:200]!r}")


async def authorize(mesh: Mesh, uri: str, target: str, token: str) -> AuthorizeResult:
    """Decide whether the service identified by `uri` is allowed to connect to `target`.

    The caller must have checked that `token` is allowed to read the intentions of `target`.

    Raises:
        NoCallerError: The URI does not identify a service.
        MeshUnknownError: This agent has no mesh state.
    """
    domain, source = caller_of(uri)
    table = await mesh.known.use(target, token)
    authority = table.authority
    if authority is not None and domain.lower() != authority.trust_domain:
        return AuthorizeResult(
            False, f"The certificate belongs to a different trust domain: {domain}"
        )
    decision = table.decide(source, target, default=mesh.allows_by_default)
    if decision.intention is None:
        why = f"Default behavior configured by ACLs: {'allow' if decision.is_allowed else 'deny'}"
    else:
        why = f"Matched intention: {decision.intention}"
    if mesh.known.age_s > OLD_S:
        why += f"; no server has confirmed this for {duration_string(int(mesh.known.age_s))}"
    return AuthorizeResult(decision.is_allowed, why)
