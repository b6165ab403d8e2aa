"""The stored records of the service mesh: the CA, intentions and configuration entries.

New fields are only appended and have defaults. Older versions ignore fields that they do not know.
"""

from base64 import b64encode
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec import Struct

from svcmesh.lib.golang.formats import parse_duration
from svcmesh.net.rpc.bodies import decode_untrusted
from svcmesh.services.definitions.config_entries import ALL

SETTINGS: Final[Mapping[str, str]] = {
    "IntermediateCertTTL": "8760h",
    "LeafCertTTL": "72h",
    "RotationPeriod": "2160h",
}
"""The default CA configuration, as in Consul."""


class Root(Struct, frozen=True, array_like=True):
    """A trusted root CA certificate."""

    id: str
    """The certificate's SHA-1 fingerprint."""
    name: str
    certificate: str
    """In PEM format."""
    serial: int
    key_id: str
    key_type: str
    key_bits: int
    begins_s_utc: int
    ends_s_utc: int
    bridge: str = ""
    """This root, cross-signed by the previous root, in PEM format. Empty if there is none.

    It is sent with leaf certificates, for peers that trust only the previous root.
    """
    is_ours: bool = True
    """Whether svcmesh generated this root.

    Operator-provided roots are not rotated automatically.
    """
    last_leaf_ends_s_utc: int = 0
    """For a retired root, when its last leaf expires and the root can be removed."""


class CertificateAuthority(Struct, frozen=True, array_like=True, tag="authority"):
    """The certificate authority that signs services' leaf certificates."""

    cluster_id: str
    roots: tuple[Root, ...]
    """The trusted roots, the active one first."""
    key: str = ""
    """The CA's private key. Only servers have it."""
    settings: dict[str, str] = {}
    create_index: int = 0
    modify_index: int = 0
    intermediate: str = ""
    """In a secondary datacenter, the certificate for `key`, signed by the primary's root."""
    config: str = ""
    """The JSON of the last configuration that was written (`ca_config.py`); empty if none was."""

    @property
    def id(self) -> str:
        """Always empty, because there is only one CA record."""
        return ""

    @property
    def trust_domain(self) -> str:
        """The SPIFFE trust domain. It never changes and does not depend on the DNS domain."""
        return f"{self.cluster_id}.consul"

    @property
    def leaf_life_s(self) -> float:
        """The lifetime of leaf certificates (`LeafCertTTL`)."""
        return parse_duration(self.settings["LeafCertTTL"])

    def uri_of(self, datacenter: str, service: str) -> str:
        """Return the SPIFFE URI that identifies a service in certificates."""
        return f"spiffe://{self.trust_domain}/ns/default/dc/{datacenter}/svc/{service}"

    def __repr__(self) -> str:
        """Omit the private key, because this text may be logged."""
        return f"Authority({self.cluster_id})"


class Leaf(Struct, frozen=True, array_like=True):
    """A service's signed leaf certificate, without its private key."""

    chain: str
    """The PEM leaf, followed by any intermediate and cross-signed certificates."""
    serial: str
    root_id: str
    """The ID of the root that the leaf was issued under."""
    begins_s_utc: int
    ends_s_utc: int


class Intention(Struct, frozen=True, array_like=True, tag="intention"):
    """A rule that allows or denies connections from one service to another."""

    id: str
    source: str
    destination: str
    action: str
    description: str = ""
    meta: dict[str, str] = {}
    created_ns_utc: int = 0
    updated_ns_utc: int = 0
    create_index: int = 0
    modify_index: int = 0

    @property
    def precedence(self) -> int:
        """The rank among matching intentions, of which the highest applies.

        An exact name outranks `*`, and the destination counts more than the source.
        """
        if self.destination == ALL:
            return 5 if self.source == ALL else 6
        return 8 if self.source == ALL else 9

    @property
    def hash(self) -> str:
        """A base64 hash of the intention's content."""
        texts = self.source, self.destination, self.action, self.description, *self.meta.items()
        return b64encode(blake2b(repr(texts).encode(), digest_size=32).digest()).decode()

    def __str__(self) -> str:
        """Format the intention as Consul does in responses and errors."""
        pair = f"default/{self.source} => default/{self.destination}"
        return f"{self.action.upper()} {pair} (ID: {self.id}, Precedence: {self.precedence})"


class ConfigEntry(Struct, frozen=True, array_like=True, tag="entry"):
    """A configuration entry, such as `service-defaults`."""

    kind: str
    name: str
    fields: dict[str, Any] = {}
    """The entry's fields as the HTTP API returns them. For intentions, see `entries.py`."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def id(self) -> str:
        """The entry's identifier, `KIND/NAME`."""
        return f"{self.kind}/{self.name}"


Record = CertificateAuthority | Intention | ConfigEntry
Key = tuple[str, str]
"""A record's type tag and ID."""
AUTHORITY: Final[Key] = ("authority", "")


def key_of(record: Record) -> Key:
    """Return a record's key: its type tag and ID."""
    return str(record.__struct_config__.tag), record.id


_DECODER: Final = msgspec.msgpack.Decoder(list[Record])


def pack_records(records: list[Record]) -> bytes:
    """Encode mesh records as msgpack, the format used in the Raft log."""
    return msgspec.msgpack.encode(records)


def unpack_records_untrusted(data: bytes) -> list[Record]:
    """Decode the output of `pack_records` from any version, or raise DecodeError."""
    return decode_untrusted(_DECODER.decode, data, "mesh-records")
