"""What the mesh is made of, as the store keeps it: the authority, intentions and settings.

Fields are only ever appended: each has a default, and an older release passes over those it does
not know.
"""

from base64 import b64encode
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec import Struct

from svcmesh.lib.golang.formats import parse_duration
from svcmesh.net.rpc.bodies import decoded_untrusted
from svcmesh.services.definitions.config_entries import ALL

SETTINGS: Final[Mapping[str, str]] = {
    "IntermediateCertTTL": "8760h",
    "LeafCertTTL": "72h",
    "RotationPeriod": "2160h",
}
"""What the authority works by, if nobody says otherwise (as in Consul)."""


class Root(Struct, frozen=True, array_like=True):
    """A certificate that everybody trusts."""

    id: str
    """Its fingerprint."""
    name: str
    certificate: str
    """In PEM, as all of them."""
    serial: int
    key_id: str
    key_type: str
    key_bits: int
    begins_s_utc: int
    ends_s_utc: int
    bridge: str = ""
    """The same key, signed by the root before. It goes with leaves to who knows only that one."""
    is_ours: bool = True
    """Whether it was made here: a company's own is renewed by the company."""
    last_leaf_ends_s_utc: int = 0
    """Of a root that signs no more: nobody needs it afterwards."""


class CertificateAuthority(Struct, frozen=True, array_like=True, tag="authority"):
    """Who signs the certificates of services."""

    cluster_id: str
    roots: tuple[Root, ...]
    """The one that signs first."""
    key: str = ""
    """Its private key. Only servers have it."""
    settings: dict[str, str] = {}
    create_index: int = 0
    modify_index: int = 0
    intermediate: str = ""
    """Outside of the primary data center: the certificate of its key, which a root there signed."""

    @property
    def id(self) -> str:
        """The same for every authority: there is one."""
        return ""

    @property
    def trust_domain(self) -> str:
        """What all names in certificates begin with. It never changes, whatever the domain is."""
        return f"{self.cluster_id}.consul"

    @property
    def leaf_life_s(self) -> float:
        """How long certificates of services are valid."""
        return parse_duration(self.settings["LeafCertTTL"])

    def uri_of(self, datacenter: str, service: str) -> str:
        """The name of a service in certificates."""
        return f"spiffe://{self.trust_domain}/ns/default/dc/{datacenter}/svc/{service}"

    def __repr__(self) -> str:
        """Without the key: this may end up in a log."""
        return f"Authority({self.cluster_id})"


class Leaf(Struct, frozen=True, array_like=True):
    """A signed certificate of a service, without its key."""

    chain: str
    """The leaf, and what lies between it and a root that others may know."""
    serial: str
    root_id: str
    """Of the root that signed it."""
    begins_s_utc: int
    ends_s_utc: int


class Intention(Struct, frozen=True, array_like=True, tag="intention"):
    """Whether one service may call another."""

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
        """The highest decides: exact names go before all, and the destination's first."""
        if self.destination == ALL:
            return 5 if self.source == ALL else 6
        return 8 if self.source == ALL else 9

    @property
    def hash(self) -> str:
        """A text that changes with the content."""
        texts = self.source, self.destination, self.action, self.description, *self.meta.items()
        return b64encode(blake2b(repr(texts).encode(), digest_size=32).digest()).decode()

    def __str__(self) -> str:
        """Write it as Consul does, for answers and errors."""
        pair = f"default/{self.source} => default/{self.destination}"
        return f"{self.action.upper()} {pair} (ID: {self.id}, Precedence: {self.precedence})"


class ConfigEntry(Struct, frozen=True, array_like=True, tag="entry"):
    """Settings that many proxies share."""

    kind: str
    name: str
    fields: dict[str, Any] = {}
    """As the API shows them."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def id(self) -> str:
        """Kind and name."""
        return f"{self.kind}/{self.name}"


Record = CertificateAuthority | Intention | ConfigEntry
Key = tuple[str, str]
"""Tag and id of a record."""
AUTHORITY: Final[Key] = ("authority", "")


def key_of(record: Record) -> Key:
    """By what a record is known."""
    return str(record.__struct_config__.tag), record.id


_DECODER: Final = msgspec.msgpack.Decoder(list[Record])


def pack_records(records: list[Record]) -> bytes:
    """Write records as they stand in the log."""
    return msgspec.msgpack.encode(records)


def unpack_records_untrusted(data: bytes) -> list[Record]:
    """Read what `pack_records` of this or another release wrote.

    Raises:
        DecodeError: They are none.
    """
    return decoded_untrusted(_DECODER.decode, data, "mesh-records")
