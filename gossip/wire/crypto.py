"""The keyring and AES-GCM encryption of packets and streams (gossip protocol, 4.2).

Callers supply the nonces. The driver reads 12 random bytes from the operating system for every
payload, because a repeated nonce breaks the cipher.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from gossip.errors import ConfigError, DecodeError, StateError
from gossip.wire import reasons

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

NONCE_BYTES: Final = 12
ENCRYPTION_OVERHEAD_BYTES: Final = 1 + NONCE_BYTES + 16
"""Version, nonce and tag of a version-1 payload, the one that is sent."""
KEY_BYTES: Final = (16, 24, 32)
KEY_MISSING: Final = "the key is not in the keyring"
KEY_IN_USE: Final = "the primary key cannot be removed"
_BLOCK_BYTES: Final = 16
_PAYLOAD_BYTES_MIN: Final = (ENCRYPTION_OVERHEAD_BYTES + _BLOCK_BYTES, ENCRYPTION_OVERHEAD_BYTES)
"""Indexed by encryption version. Even an empty version 0 message has a block of padding."""

NonceSource = Callable[[], bytes]
"""Returns a unique nonce of `NONCE_BYTES` bytes on every call."""


class Keyring:
    """The gossip encryption keys. The first (primary) key encrypts, and all keys decrypt.

    A keyring is never empty; a pool without encryption has none.
    """

    def __init__(self, keys: Sequence[bytes]) -> None:
        """Install `keys`, with the primary key first. Duplicates are ignored.

        Raises:
            ConfigError: `keys` is empty, or a key is not 16, 24 or 32 bytes long.
        """
        if not keys:
            raise ConfigError("keyring: needs at least one key")
        first: object = keys[0]
        if isinstance(first, int | str):
            raise ConfigError("keyring: expected a list of keys as bytes, such as [os.urandom(32)]")
        self._ciphers: dict[bytes, AESGCM] = {}
        for key in keys:
            self.add(key)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys, the primary one first."""
        return tuple(self._ciphers)

    @property
    def primary(self) -> bytes:
        """The key that encrypts."""
        return next(iter(self._ciphers))

    def add(self, key: bytes) -> None:
        """Install `key` as a secondary key. Do nothing if it is already installed.

        Raises:
            ConfigError: The key is not 16, 24 or 32 bytes long. The keyring is unchanged.
        """
        if len(key) not in KEY_BYTES:
            raise ConfigError(f"key: must be 16, 24 or 32 bytes, got {len(key)}")
        self._ciphers.setdefault(bytes(key), _cipher(key))

    def use(self, key: bytes) -> None:
        """Make an installed key the primary one; the others keep their order.

        Raises:
            StateError: It is not installed. The keyring is unchanged.
        """
        if key not in self._ciphers:
            raise StateError(KEY_MISSING)
        cipher = self._ciphers.pop(key)
        self._ciphers = {key: cipher, **self._ciphers}

    def remove(self, key: bytes) -> None:
        """Remove `key`. Do nothing if it is not installed.

        Raises:
            StateError: It is the primary key. The keyring is unchanged.
        """
        if key == self.primary:
            raise StateError(KEY_IN_USE)
        self._ciphers.pop(key, None)

    def restore(self, keys: Sequence[bytes]) -> None:
        """Replace all keys with an earlier value of `keys`, primary key first."""
        assert keys
        self._ciphers = {key: _cipher(key) for key in keys}

    def encrypt(self, plaintext: bytes, *, aad: bytes, nonce: bytes, version: int = 1) -> bytes:
        """Encrypt `plaintext` with the primary key.

        Version 0 is used only by pools that speak memberlist protocol 1.
        """
        assert plaintext, "receivers may stop at an empty plaintext"
        assert len(nonce) == NONCE_BYTES
        assert version in (0, 1)
        if version == 0:
            pad = _BLOCK_BYTES - len(plaintext) % _BLOCK_BYTES
            plaintext += bytes((pad,)) * pad
        cipher = next(iter(self._ciphers.values()))
        return bytes((version,)) + nonce + cipher.encrypt(nonce, plaintext, aad)

    def decrypt_untrusted(self, payload: bytes, *, aad: bytes) -> bytes:
        """Decrypt `payload` with the first key that authenticates it. The result is not empty.

        Raises:
            DecodeError: No key authenticates the payload, or it is malformed.
        """
        return self.open_untrusted(payload, aad=aad)[0]

    def open_untrusted(self, payload: bytes, *, aad: bytes) -> tuple[bytes, bytes]:
        """Decrypt like `decrypt_untrusted`, and return the plaintext and the matching key."""
        from cryptography.exceptions import InvalidTag

        if not payload:
            raise DecodeError(reasons.EMPTY)
        version = payload[0]
        if version > 1:
            raise DecodeError(reasons.BAD_ENCRYPTION, f"version {version}")
        if len(payload) < _PAYLOAD_BYTES_MIN[version]:
            raise DecodeError(reasons.BAD_ENCRYPTION, f"only {len(payload)} bytes")
        nonce, ciphertext = payload[1 : 1 + NONCE_BYTES], payload[1 + NONCE_BYTES :]
        for key, cipher in self._ciphers.items():
            try:
                plaintext = cipher.decrypt(nonce, ciphertext, aad)
            except InvalidTag:
                continue
            is_padded = version == 0
            return _unpadded_untrusted(plaintext) if is_padded else _not_empty(plaintext), key
        raise DecodeError(reasons.DECRYPT_FAILED, "no installed key can decrypt the message")


def _cipher(key: bytes) -> AESGCM:
    # Imported lazily, because a pool without encryption never needs the library.
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return AESGCM(key)


def _unpadded_untrusted(plaintext: bytes) -> bytes:
    pad = plaintext[-1] if plaintext else 0
    if not 1 <= pad <= min(_BLOCK_BYTES, len(plaintext)):
        raise DecodeError(reasons.BAD_PADDING, f"padding byte {pad}")
    return _not_empty(plaintext[:-pad])


def _not_empty(plaintext: bytes) -> bytes:
    if not plaintext:
        raise DecodeError(reasons.EMPTY, "decrypted message is empty")
    return plaintext
