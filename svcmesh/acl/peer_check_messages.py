"""The direct gossip messages with which two agents compare ACL tokens (`peer_check.py`). No I/O.

A question lists one page of tokens, and the reply says which of them differ. Any member of the
gossip pool can send either. So a reply has a token's rules only if the question proves that its
sender has the token's key, and a proof is valid only for the agent that it was sent to.
"""

from collections.abc import Callable
from hashlib import blake2b
from hmac import compare_digest
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta, Struct

from svcmesh.acl.token_sync import StateRevision
from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import decode_untrusted

PREFIX: Final = b"\xfftokens"
PAGE_TOKENS_MAX: Final = 500
"""Comparing this many tokens takes a few milliseconds."""
PAGE_BYTES: Final = 256 * 1024
"""A reply ends after the token with which the rules that it has compared exceed this size."""
RULES_BYTES_MAX: Final = 1024 * 1024
"""A changed token with larger rules is reported as deleted."""
MESSAGE_BYTES_MAX: Final = 2 * RULES_BYTES_MAX

_Position = Annotated[int, Meta(ge=0, lt=PAGE_TOKENS_MAX)]
_Positions = Annotated[list[_Position], Meta(max_length=PAGE_TOKENS_MAX)]
_Digest = Annotated[bytes, Meta(max_length=16)]


class SavedToken(NamedTuple):
    """The parts of a token that two agents compare."""

    key: bytes
    """Known only to agents that have the token. The secret ID cannot be guessed from it."""
    rules: bytes
    """The result of `pack_rules`."""
    is_replicated: bool
    """Whether client agents have the token too."""


class TokenDigest(Struct, frozen=True, array_like=True):
    """One token in a question."""

    accessor: str
    proof: _Digest
    rules: _Digest

    @classmethod
    def of(cls, accessor: str, token: SavedToken, *, to: str) -> TokenDigest:
        """Return the digest of `token` for a question to the agent named `to`."""
        proof = blake2b(to.encode(), key=token.key, digest_size=16).digest()
        return cls(accessor, proof, blake2b(token.rules, key=token.key, digest_size=8).digest())


class TokenQuestion(Struct, frozen=True, array_like=True, tag="q"):
    """Asks an agent for its ACL revision, and whether it has the same version of `tokens`."""

    id: int
    to: str
    """The recipient's node name. Another agent that has taken over its address does not reply."""
    tokens: Annotated[list[TokenDigest], Meta(max_length=PAGE_TOKENS_MAX)]


class TokenReply(Struct, frozen=True, array_like=True, tag="r"):
    """Names the tokens that differ by their positions in the question."""

    id: int
    revision: StateRevision
    count: Annotated[int, Meta(ge=0, le=PAGE_TOKENS_MAX)]
    """How many of the question's tokens were compared. The rest need another question."""
    deleted: _Positions
    changed: Annotated[dict[bytes, _Positions], Meta(max_length=PAGE_TOKENS_MAX)]
    """The tokens that have other rules, by those rules."""


_DECODER: Final = msgspec.msgpack.Decoder(TokenQuestion | TokenReply)


def pack_message(message: TokenQuestion | TokenReply) -> bytes:
    return PREFIX + msgspec.msgpack.encode(message)


def unpack_message_untrusted(payload: bytes) -> TokenQuestion | TokenReply:
    """Decode a direct message that starts with `PREFIX`.

    Raises:
        DecodeError: It is malformed or too large.
    """
    if len(payload) > MESSAGE_BYTES_MAX:
        raise DecodeError("token-check", f"expected at most {MESSAGE_BYTES_MAX} bytes")
    message: TokenQuestion | TokenReply = decode_untrusted(
        _DECODER.decode, payload.removeprefix(PREFIX), "token-check"
    )
    return message


def reply_to(
    question: TokenQuestion, revision: StateRevision, find: Callable[[str], SavedToken | None]
) -> TokenReply:
    """Compare a question's tokens with those at `revision`, which `find` returns by accessor ID."""
    deleted, changed = list[int](), dict[bytes, list[int]]()
    count = size_bytes = 0
    for position, asked in enumerate(question.tokens):
        if size_bytes > PAGE_BYTES:
            break
        count += 1
        if (token := find(asked.accessor)) is None:
            deleted.append(position)
            continue
        size_bytes += len(token.rules)
        own = TokenDigest.of(asked.accessor, token, to=question.to)
        if not compare_digest(own.proof, asked.proof):
            deleted.append(position)
        elif own.rules != asked.rules:
            is_sent = len(token.rules) <= RULES_BYTES_MAX
            (changed.setdefault(token.rules, []) if is_sent else deleted).append(position)
    return TokenReply(question.id, revision, count, deleted, changed)
