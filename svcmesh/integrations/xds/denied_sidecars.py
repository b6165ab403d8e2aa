"""Keeps a sidecar that reconnects with a denied token from admitting callers that it has lost.

Envoy keeps its configuration when its stream ends, and the agent may have restarted since. So the
version of a sidecar's secrets carries a digest of its callers and roots, which Envoy sends back.
The new stream proves no identity, and is therefore sent no service names: the sidecar keeps its
configuration until it must lose a caller or a root, and then admits no caller at all.
"""

from hashlib import blake2b
from typing import Final

from msgspec import Struct

from svcmesh.integrations.xds.callers import Callers, certificate_matchers, rbac_rules
from svcmesh.integrations.xds.listeners import INBOUND, ROUTE, authorized_routes
from svcmesh.integrations.xds.sidecars import APP, Resources
from svcmesh.integrations.xds.tls import CALLERS, SECRET, secrets
from svcmesh.mesh.records import CertificateAuthority

CLOSED: Final = "closed"
"""The digest of a sidecar that admits no caller."""


class CallerDigests(Struct):
    """The digests of one xDS stream, which the stream shares with its resource builder."""

    built: str = ""
    """The digest of the resources that were last built."""
    received: str | None = None
    """The digest from an earlier stream. None until the sidecar requests its secrets.

    Empty if it has none, because it is new or was configured by 1.11.
    """


def digest_of(callers: Callers, authority: CertificateAuthority) -> str:
    """Return a digest of the callers and roots that a sidecar admits."""
    admitted = callers.allows_others, sorted(callers.exceptions), [r.id for r in authority.roots]
    return blake2b(repr(admitted).encode(), digest_size=8).hexdigest()


class ReconnectedSidecar:
    """A sidecar that has resources from an earlier stream, and no accepted token on this one."""

    def __init__(self, digests: CallerDigests) -> None:
        self._digests = digests
        self._admitted: tuple[Callers, CertificateAuthority] | None = None
        """The callers and roots when the sidecar sent its digest."""
        self._is_closed = False

    def resources(self, callers: Callers, authority: CertificateAuthority) -> Resources:
        """Return no resources, or ones that admit no caller if the sidecar admits too many.

        `callers` and `authority` are the current ones of its service.
        """
        self._is_closed = self._is_closed or self._may_admit_more(callers, authority)
        if not self._is_closed:
            return {}
        self._digests.built = CLOSED
        no_caller, domain = Callers(False, {}), authority.trust_domain
        roots = [root.certificate for root in authority.roots]
        secret = secrets("", "", roots, certificate_matchers(no_caller, domain))[CALLERS]
        route = {"match": {"prefix": "/"}, "route": {"cluster": APP}}
        routes = authorized_routes(INBOUND, route, rbac_rules(no_caller, domain))
        return {SECRET: {CALLERS: secret}, ROUTE: {INBOUND: routes}}

    def _may_admit_more(self, callers: Callers, authority: CertificateAuthority) -> bool:
        if self._digests.received is None:
            return False
        if self._admitted is None:
            self._admitted = callers, authority
            return self._digests.received not in ("", digest_of(callers, authority))
        former_callers, former_authority = self._admitted
        trusted = {root.id for root in authority.roots}
        has_lost_root = any(root.id not in trusted for root in former_authority.roots)
        return has_lost_root or callers.revokes(former_callers)
