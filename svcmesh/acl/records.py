"""What access control is made of, as the store keeps it: policies, roles, tokens and logins.

Records refer to each other by id; what has gone is left out when they are read. Fields are only
ever appended: each has a default, and an older release passes over those it does not know.
"""

from base64 import b64encode
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final, get_args

import msgspec
from msgspec import Struct

from svcmesh.net.rpc import token_context
from svcmesh.net.rpc.bodies import decoded_untrusted

GLOBAL_MANAGEMENT: Final = "00000000-0000-0000-0000-000000000001"
ANONYMOUS: Final = "00000000-0000-0000-0000-000000000002"
"""The policy that allows everything, and the token of who gives none: both are always there."""
ANONYMOUS_SECRET: Final = token_context.ANONYMOUS
RESERVED: Final = "00000000-0000-0000-0000-0000000000"
"""Ids that begin so are ours."""


class ServiceIdentity(Struct, frozen=True, array_like=True):
    """Stands for the rules that a service needs (`rules.service_rules`)."""

    service: str
    datacenters: tuple[str, ...] = ()
    """Where it counts; empty: everywhere."""


class NodeIdentity(Struct, frozen=True, array_like=True):
    """Stands for the rules that an agent needs (`rules.node_rules`)."""

    node: str
    datacenter: str


class Policy(Struct, frozen=True, array_like=True, tag="policy"):
    """Rules under a name."""

    id: str
    name: str
    description: str = ""
    text: str = ""
    """The rules, as they were written."""
    datacenters: tuple[str, ...] = ()
    """Where they count; empty: everywhere."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def hash(self) -> str:
        """A text that changes with the content."""
        return _hash(self.name, self.description, self.text, *self.datacenters)


class Role(Struct, frozen=True, array_like=True, tag="role"):
    """Policies and identities under a name."""

    id: str
    name: str
    description: str = ""
    policies: tuple[str, ...] = ()
    """Ids of policies."""
    services: tuple[ServiceIdentity, ...] = ()
    nodes: tuple[NodeIdentity, ...] = ()
    create_index: int = 0
    modify_index: int = 0

    @property
    def hash(self) -> str:
        """A text that changes with the content."""
        return _hash(self.name, self.description, *self.policies, *_texts(self))


class Token(Struct, frozen=True, array_like=True, tag="token"):
    """What somebody shows to be let in."""

    id: str
    """The accessor, in small letters: it names the token, and lets nobody in."""
    secret: str = ""
    description: str = ""
    policies: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()
    services: tuple[ServiceIdentity, ...] = ()
    nodes: tuple[NodeIdentity, ...] = ()
    is_local: bool = False
    """It counts in this data center only."""
    auth_method: str = ""
    """Whose login made it; empty: none did."""
    created_ns_utc: int = 0
    expires_ns_utc: int = 0
    """0: never."""
    create_index: int = 0
    modify_index: int = 0
    given_id: str = ""
    """The accessor in the letters in which it was given, if those are not small ones. It is only
    shown: earlier releases leave it out."""

    @property
    def accessor(self) -> str:
        """The accessor as people are shown it: Consul's clients compare it with what they gave."""
        return self.given_id or self.id

    @property
    def hash(self) -> str:
        """A text that changes with the content."""
        return _hash(self.description, *self.policies, *self.roles, *_texts(self))

    def is_expired(self, *, wall_ms: int) -> bool:
        """Whether it has ended by a clock."""
        return 0 < self.expires_ns_utc <= wall_ms * 1_000_000

    def __repr__(self) -> str:
        """Without the secret: this may end up in a log."""
        return f"Token({self.id})"


class AuthMethod(Struct, frozen=True, array_like=True, tag="auth-method"):
    """A way to log in: whose word is taken for who somebody is."""

    name: str
    kind: str
    """The type of that word: `jwt`."""
    display_name: str = ""
    description: str = ""
    token_ttl_ns: int = 0
    """How long a token of its logins lasts; 0: until it is deleted."""
    locality: str = ""
    """`global`: its tokens count in every data center; else in this one."""
    config: dict[str, Any] = {}
    """As it was given: `logins.py` reads it."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def id(self) -> str:
        """The name, by which a method is known."""
        return self.name

    @property
    def makes_global(self) -> bool:
        """Whether its tokens count in every data center."""
        return self.locality == "global"


class BindingRule(Struct, frozen=True, array_like=True, tag="binding-rule"):
    """What somebody gets who has logged in."""

    id: str
    auth_method: str
    bind_type: str
    bind_name: str
    selector: str = ""
    """Whom it is for, as a filter on what the method says of them; empty: everybody."""
    description: str = ""
    create_index: int = 0
    modify_index: int = 0


Record = Policy | Role | Token | AuthMethod | BindingRule
KINDS: Final[Mapping[str, type[Record]]] = {
    kind.__struct_config__.tag: kind for kind in get_args(Record)
}
"""By the tags that they have in the log."""


def kind_of(record: Record) -> str:
    """The tag of a record."""
    return str(record.__struct_config__.tag)


def is_global(record: Record) -> bool:
    """Whether a record counts in every data center that copies its own."""
    return isinstance(record, Policy | Role) or (isinstance(record, Token) and not record.is_local)


def digest_of(record: Record) -> bytes:
    """A hash that is the same for records that say the same, whenever they were written."""
    content = msgspec.structs.replace(record, create_index=0, modify_index=0)
    packed = encode_record(content)
    if isinstance(content, Token):
        # As earlier releases pack it, with which it is compared.
        fields = msgspec.structs.astuple(content)[:_COMPARED]
        packed = msgspec.msgpack.encode((kind_of(record), *fields))
    return blake2b(packed, digest_size=16).digest()


_COMPARED: Final = Token.__struct_fields__.index("given_id")
_DECODER: Final = msgspec.msgpack.Decoder(Record)


def encode_record(record: Record) -> bytes:
    """Encode a record as it stands in the log."""
    return msgspec.msgpack.encode(record)


def decode_record_untrusted(data: bytes) -> Record:
    """Read what `encode_record` of this or another release wrote.

    Raises:
        DecodeError: It is none.
    """
    return decoded_untrusted(_DECODER.decode, data, "access-record")


def _texts(holder: Role | Token) -> tuple[str, ...]:
    services = (text for one in holder.services for text in (one.service, *one.datacenters))
    nodes = (text for one in holder.nodes for text in (one.node, one.datacenter))
    return (*services, *nodes)


def _hash(*texts: str) -> str:
    return b64encode(blake2b("".join(texts).encode(), digest_size=32).digest()).decode()
