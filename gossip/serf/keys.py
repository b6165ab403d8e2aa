"""Keyring operations and their responses (10.13).

The state machine decodes key queries but the driver performs them, because a changed keyring must
be on disk before the response is sent.
"""

import base64
from typing import Final

from gossip.errors import ConfigError, StateError
from gossip.serf.events import KeyOperation
from gossip.wire.crypto import Keyring
from gossip.wire.messages import KeyResponse
from gossip.wire.serf import encode_serf

_NO_KEYRING: Final = "No keyring to modify (encryption not enabled)"
_EMPTY_KEYRING: Final = "Keyring is empty (encryption not enabled)"


def perform(keyring: Keyring | None, operation: KeyOperation, key: bytes) -> KeyResponse:
    """Apply a keyring operation and return the response. A failure changes nothing."""
    if keyring is None:
        is_list = operation is KeyOperation.LIST
        return KeyResponse(False, _EMPTY_KEYRING if is_list else _NO_KEYRING)
    try:
        match operation:
            case KeyOperation.LIST:
                keys = tuple(key_text(key_bytes) for key_bytes in keyring.keys)
                return KeyResponse(True, "", keys, keys[0])
            case KeyOperation.INSTALL:
                keyring.add(key)
            case KeyOperation.USE:
                keyring.use(key)
            case KeyOperation.REMOVE:
                keyring.remove(key)
    except (ConfigError, StateError) as error:
        return KeyResponse(False, str(error))
    return KeyResponse(True)


def encode_answer(response: KeyResponse, *, bytes_max: int) -> bytes:
    """Encode a key response, truncating its key list to fit in `bytes_max`.

    Raises:
        ValueError: The response does not fit even without keys.
    """
    encoded = encode_serf(response)
    key_count = len(response.keys)
    while len(encoded) > bytes_max:
        if not key_count:
            raise ValueError("key response exceeds the size limit even without keys")
        key_count -= 1
        text = (
            f"truncated key list response, showing first {key_count} of {len(response.keys)} keys"
        )
        encoded = encode_serf(
            KeyResponse(response.result, text, response.keys[:key_count], response.primary_key)
        )
    return encoded


def key_text(key: bytes) -> str:
    """Return a key in base64, the form used in configuration and commands."""
    return base64.b64encode(key).decode()
