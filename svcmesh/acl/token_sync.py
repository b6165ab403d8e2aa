"""What servers tell other agents of all tokens, and how these keep it.

No secret is in it, only hashes: of secrets that are random, since any other could be guessed.
"""

import re
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec import Struct

from svcmesh.errors import DecodeError
from svcmesh.net.rpc import Body
from svcmesh.net.rpc.bodies import decoded_untrusted

METHOD: Final = "acl.book"
"""Asks a server for what is new: [node, *edition]; answers packed `TokenUpdate`."""
WAIT_S: Final = 60.0
"""After which a server answers that nothing is."""

DIGITS_MIN: Final = 8
"""Different ones in a random UUID: one in ten million has fewer."""
_RANDOM: Final = re.compile(
    "[0-9a-f]{8}-[0-9a-f]{4}-(?![1356]...-[89ab])[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"
)
"""All digits of Consul's are random. What says that it is made of a time or a name (RFC 9562, 5.1,
5.3, 5.5, 5.6) could be guessed, though one of sixteen of Consul's says so by chance."""
_TYPED: Final = (
    "0123456789abcdef 7890abcdef 78901234 fedcba9876543210 43210987 a1b2c3d4 "
    + " ".join(4 * digit for digit in "0123456789abcdef")
)
"""How people fill a UUID: digits go up, down or on. Four at both ends do so in one random UUID of
a million."""

Edition = tuple[int, int]
"""Of access control: index in the servers' log, and wall-clock time (ms), of the last change.

No two that differ have the same: not after a restored snapshot, on servers with the disks of last
week, or in another group."""
NOTHING: Final[Edition] = (-1, 0)
"""What an agent knows that was told nothing yet."""
Told = tuple[bytes, str, int, int]
"""Of a token: the hash of its secret, accessor, which of the rules, milliseconds left or 0."""


class TokenUpdate(Struct, frozen=True, array_like=True):
    """What has changed since an earlier edition, or all there is."""

    edition: Edition
    is_whole: bool
    """Whether nothing else counts any more."""
    rules: list[bytes]
    """Packed rules, each once: many tokens have the same."""
    tokens: list[Told]
    gone: list[str]
    """Accessors of tokens that are no more."""

    def pack(self) -> bytes:
        """Pack it, for `unpack_untrusted`."""
        return msgspec.msgpack.encode(self)

    @classmethod
    def unpack_untrusted(cls, packed: Body) -> "TokenUpdate":
        """Read it.

        Raises:
            DecodeError: It is something else.
        """
        news = decoded_untrusted(_DECODER.decode, packed, "acl-news")
        if any(not 0 <= which < len(news.rules) for _, _, which, _ in news.tokens):
            raise DecodeError("acl-news", "a token has rules that are not there")
        return news


_DECODER: Final = msgspec.msgpack.Decoder(TokenUpdate)


def hash_of(secret: str) -> bytes:
    """The hash by which agents know a secret."""
    raw = secret.encode(errors="surrogateescape")
    return blake2b(raw, digest_size=16, person=b"svcmesh book").digest()


def is_random(secret: str) -> bool:
    """Whether nobody can have guessed a secret: a UUID of random digits."""
    return (
        _RANDOM.fullmatch(secret) is not None
        and len(set(secret)) > DIGITS_MIN
        and not (secret[:4] in _TYPED and secret[-4:] in _TYPED)
    )
