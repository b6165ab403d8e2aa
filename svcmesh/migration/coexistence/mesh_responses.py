"""Parses Consul's service mesh responses into svcmesh records. No I/O."""

from typing import Any, Final

import msgspec
from msgspec import Struct, field

from svcmesh.errors import DecodeError
from svcmesh.lib.golang.formats import parse_rfc3339_ns
from svcmesh.mesh.records import SETTINGS, CertificateAuthority, ConfigEntry, Intention, Root
from svcmesh.migration.coexistence.rows import REASON
from svcmesh.net.rpc.bodies import decode_untrusted

DOMAIN: Final = ".consul"
_NANOS: Final = 1_000_000_000
_OF_ENTRY: Final = frozenset({"Kind", "Name", "CreateIndex", "ModifyIndex", "Namespace"})


class _Root(Struct, rename="pascal"):
    id: str = field(name="ID")
    root_cert: str
    name: str = ""
    serial_number: int = 0
    signing_key_id: str = field(name="SigningKeyID", default="")
    private_key_type: str = "ec"
    private_key_bits: int = 256
    not_before: str = ""
    not_after: str = ""
    active: bool = False
    create_index: int = 0
    modify_index: int = 0


class _Roots(Struct, rename="pascal"):
    trust_domain: str
    roots: list[_Root]


class _Intention(Struct, rename="pascal"):
    id: str = field(name="ID", default="")
    source_name: str = ""
    destination_name: str = ""
    action: str = ""
    """Empty for an L7 intention (path and method rules), which svcmesh treats as a denial."""
    description: str = ""
    create_index: int = 0
    modify_index: int = 0
    source_ns: str = field(name="SourceNS", default="")
    source_partition: str = ""
    source_peer: str = ""
    source_sameness_group: str = ""

    @property
    def is_local(self) -> bool:
        """Whether the intention applies to local sources, not to same-named services elsewhere.

        A sameness group may or may not include the local cluster, so its deny intentions apply and
        its allow intentions do not.
        """
        is_remote = self.source_peer or not {self.source_ns, self.source_partition} <= _LOCAL_SCOPES
        return not (is_remote or (self.source_sameness_group and self.action == "allow"))


_LOCAL_SCOPES: Final = frozenset({"", "default", "*"})
"""Namespace and partition names that match the local ones."""
_ROOTS: Final = msgspec.json.Decoder(_Roots)
_MATCHES: Final = msgspec.json.Decoder(dict[str, list[_Intention] | None])
_ENTRIES: Final = msgspec.json.Decoder(list[dict[str, Any]] | None)


def authority_untrusted(body: bytes) -> CertificateAuthority | None:
    """Parse a `/v1/connect/ca/roots` response. Return None if there is no root yet.

    Raises:
        DecodeError: The response is malformed.
    """
    found = decode_untrusted(_ROOTS.decode, body, REASON)
    if not found.roots:
        return None
    try:
        roots = tuple(map(_root, sorted(found.roots, key=lambda root: not root.active)))
    except ValueError as error:
        raise DecodeError(REASON, str(error)) from error
    return CertificateAuthority(
        found.trust_domain.removesuffix(DOMAIN),
        roots,
        settings=dict(SETTINGS),
        create_index=found.roots[0].create_index,
        modify_index=max(root.modify_index for root in found.roots),
    )


def intentions_untrusted(body: bytes) -> dict[str, list[Intention]]:
    """Parse a `/v1/connect/intentions/match?by=destination` response, keyed by service.

    Intentions for sources in other namespaces, partitions or clusters are dropped.

    Raises:
        DecodeError: The response is malformed.
    """
    found = decode_untrusted(_MATCHES.decode, body, REASON)
    return {
        service: [_intention(match) for match in many or () if match.is_local]
        for service, many in found.items()
    }


def entries_untrusted(body: bytes, kind: str) -> list[ConfigEntry]:
    """Parse a `/v1/config/KIND` response.

    Raises:
        DecodeError: The response is malformed.
    """
    return [
        ConfigEntry(
            kind,
            str(entry.get("Name")),
            {name: value for name, value in entry.items() if value and name not in _OF_ENTRY},
        )
        for entry in decode_untrusted(_ENTRIES.decode, body, REASON) or ()
    ]


def _intention(given: _Intention) -> Intention:
    return Intention(
        given.id or f"{given.source_name} => {given.destination_name}",
        given.source_name,
        given.destination_name,
        given.action,
        given.description,
        create_index=given.create_index,
        modify_index=given.modify_index,
    )


def _root(given: _Root) -> Root:
    return Root(
        given.id,
        given.name,
        given.root_cert,
        given.serial_number,
        given.signing_key_id,
        given.private_key_type or "ec",
        given.private_key_bits or 256,
        parse_rfc3339_ns(given.not_before) // _NANOS,
        parse_rfc3339_ns(given.not_after) // _NANOS,
    )
