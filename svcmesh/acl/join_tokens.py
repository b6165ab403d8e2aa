"""Join tokens, with which `svcmesh init` adds a host to a cluster.

A join token is not an ACL token. It is accepted only by `agent/enrollment/`, which exchanges it for
the keys and ACL tokens that the host's role needs. This module does no I/O.
"""

import re
import secrets
from enum import StrEnum
from hashlib import sha256
from hmac import compare_digest
from typing import Final, Self
from uuid import UUID, uuid5

from msgspec import Struct

from svcmesh.acl.records import Token

PREFIX: Final = "svcmesh1"
DATACENTER: Final = re.compile(r"[a-z0-9_-]{1,63}")
"""The name of a datacenter that can use join tokens. It is a label in server certificates."""
ID: Final = re.compile(r"[0-9a-f]{8}")

_TEXT: Final = re.compile(
    rf"{PREFIX}\.(client|server|datacenter)\.({DATACENTER.pattern})\.({ID.pattern})"
    r"\.([0-9a-zA-Z]{1,64})\.([0-9a-f]{64})"
)
_NAMESPACE: Final = UUID("8c0f6f1e-5b1d-4c57-9a0e-3f2b7d6e41c9")
_EPHEMERAL: Final = re.compile(rf".* \(ephemeral join token {ID.pattern}\)")


class JoinRole(StrEnum):
    """The role that a join token gives a host."""

    CLIENT = "client"
    SERVER = "server"
    DATACENTER = "datacenter"
    """The first server of a new secondary datacenter."""

    @property
    def default_ttl_s(self) -> int:
        return 86_400 if self is JoinRole.CLIENT else 3600


class JoinToken(Struct, frozen=True):
    """A join token as the operator has it: `svcmesh1.ROLE.DATACENTER.ID.SECRET.PIN`.

    A holder can edit any part, so a server relies only on its `JoinTokenRecord`.
    """

    role: JoinRole
    datacenter: str
    id: str
    secret: str
    pin: str
    """The SHA-256 hash of the cluster's CA certificate, by which a host recognizes the servers."""

    @classmethod
    def generate(cls, role: JoinRole, *, datacenter: str, pin: str) -> Self:
        return cls(role, datacenter, secrets.token_hex(4), secrets.token_hex(16), pin)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a join token.

        Raises:
            ValueError: `text` is malformed. The message does not contain it.
        """
        found = _TEXT.fullmatch(text.strip())
        if found is None:
            raise ValueError(f"expected {PREFIX}.ROLE.DATACENTER.ID.SECRET.PIN")
        role, datacenter, id_, secret, pin = found.groups()
        return cls(JoinRole(role), datacenter, id_, secret, pin)

    def reveal(self) -> str:
        """Return the token's text, including the secret."""
        return ".".join((PREFIX, self.role, self.datacenter, self.id, self.secret, self.pin))

    def __repr__(self) -> str:
        """Omit the secret, because the result may be logged."""
        return f"JoinToken({self.id})"


class JoinTokenRecord(Struct, frozen=True, array_like=True):
    """A join token as the servers store it. It never leaves the datacenter's servers."""

    id: str
    role: JoinRole
    secret_hash: bytes
    pin: str
    """The CA for which the token was issued. Rotating the CA invalidates the token."""
    description: str = ""
    is_ephemeral: bool = False
    """Whether the names and agent tokens of its hosts are released once those hosts are gone."""
    created_ns_utc: int = 0
    expires_ns_utc: int = 0
    """0 if the token never expires."""

    def has_secret(self, secret: str) -> bool:
        """Compare `secret` with the stored hash, in constant time."""
        return compare_digest(hash_secret(secret), self.secret_hash)

    def is_invalidated(self, pin: str) -> bool:
        """Return whether a server's CA, `pin`, is no longer the token's. "" means unknown."""
        return pin not in ("", self.pin)

    def is_expired(self, *, now_ns_utc: int) -> bool:
        return 0 < self.expires_ns_utc <= now_ns_utc


def hash_secret(secret: str) -> bytes:
    return sha256(secret.encode(errors="replace")).digest()


# The ACL records that enrollment creates have IDs that are derived from names. Two hosts that race
# for one name therefore write the same record, and check-and-set lets only one of them succeed. The
# IDs are name-based UUIDs, which enrollment does not accept as secrets.

REPLICATION_POLICY_ID: Final = str(uuid5(_NAMESPACE, "policy/replication"))


def agent_accessor(node: str, datacenter: str) -> str:
    """Return the accessor ID of the agent token that `svcmesh init` creates for a node."""
    return str(uuid5(_NAMESPACE, f"agent/{datacenter}/{node}".lower()))


def replication_accessor(datacenter: str) -> str:
    """Return the accessor ID of a secondary datacenter's replication token."""
    return str(uuid5(_NAMESPACE, f"replication/{datacenter}".lower()))


def has_derived_accessor(token: Token) -> bool:
    """Return whether the accessor ID is a name-based UUID (version 5), as those above are."""
    return token.id[13:15] == "-5"


def token_description(subject: str, used: JoinTokenRecord) -> str:
    """Return the description of an ACL token that a host gets with the join token `used`."""
    return f"{subject} ({'ephemeral ' if used.is_ephemeral else ''}join token {used.id})"


def is_ephemeral(token: Token, datacenter: str) -> bool:
    """Return whether `token` is the agent token of a node that used an ephemeral join token.

    The description records this, so an operator can make a node permanent by changing it.
    """
    return (
        _EPHEMERAL.fullmatch(token.description) is not None
        and len(token.nodes) == 1
        and token.id == agent_accessor(token.nodes[0].node, datacenter)
    )
