"""Whether the owner of a certificate may call a service, in words for who asks."""

from typing import Final

from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import duration_string
from svcmesh.mesh.mesh import Mesh

OLD_S: Final = 60.0
"""A copy that no server has confirmed for so long is named in decisions."""
SPIFFE: Final = "spiffe://"


class NoCallerError(SvcmeshError):
    """A URI names no service."""


class AuthorizeResult(Struct, frozen=True):
    """Whether a call is let in, and why."""

    is_allowed: bool
    reason: str


def caller_of(uri: str) -> tuple[str, str]:
    """Trust domain and service of who calls.

    Raises:
        NoCallerError: The URI names none.
    """
    match uri.removeprefix(SPIFFE).split("/"):
        case [domain, "ns", _, "dc", _, "svc", service] if uri.startswith(SPIFFE) and service:
            return domain, service
        case _:
            raise NoCallerError(f"ClientCertURI not a valid Service identifier: {uri[:200]!r}")


async def authorize(mesh: Mesh, uri: str, target: str, token: str) -> AuthorizeResult:
    """Decide; `token` has the right to know who may call `target`: who asks has made sure.

    Raises:
        NoCallerError: The URI names no service.
        MeshUnknownError: Nothing is known here.
    """
    domain, source = caller_of(uri)
    table = await mesh.known.use(target, token)
    authority = table.authority
    if authority is not None and domain.lower() != authority.trust_domain:
        return AuthorizeResult(False, f"The certificate is of another trust domain: {domain}")
    decision = table.decide(source, target, default=mesh.allows_by_default)
    if decision.intention is None:
        why = f"Default behavior configured by ACLs: {'allow' if decision.is_allowed else 'deny'}"
    else:
        why = f"Matched intention: {decision.intention}"
    if mesh.known.age_s > OLD_S:
        why += f"; no server has confirmed this for {duration_string(int(mesh.known.age_s))}"
    return AuthorizeResult(decision.is_allowed, why)
