from itertools import product

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from gossip.config import PoolConfig
from gossip.errors import ConfigError, DecodeError, StateError
from gossip.wire import Keyring, PacketCodec, Progress, StreamDecoder, StreamEncoder
from gossip.wire.codec import encode_message
from gossip.wire.messages import UserMessage

A, B, C = b"a" * 16, b"b" * 24, b"c" * 32
NONCE = bytes(range(12))


def encrypted(plaintext: bytes, *, version: int, key: bytes = A, aad: bytes = b"") -> bytes:
    """Encrypt independently of the code under test, so that invalid payloads can be built."""
    return bytes((version,)) + NONCE + AESGCM(key).encrypt(NONCE, plaintext, aad)


def reason_of(keyring: Keyring, payload: bytes, aad: bytes = b"") -> str:
    with pytest.raises(DecodeError) as refused:
        keyring.decrypt_untrusted(payload, aad=aad)
    return refused.value.reason


def test_the_first_key_encrypts_and_every_key_decrypts() -> None:
    payload = Keyring([B, A]).encrypt(b"hello", aad=b"x", nonce=NONCE)

    assert payload == encrypted(b"hello", version=1, key=B, aad=b"x")
    assert Keyring([A, C, B]).decrypt_untrusted(payload, aad=b"x") == b"hello"
    assert reason_of(Keyring([A, C]), payload, b"x") == "decrypt-failed"


def test_using_a_key_makes_it_primary_and_keeps_the_order_of_the_others() -> None:
    keyring = Keyring([A, B])
    keyring.add(C)
    keyring.add(A)
    keyring.use(C)

    assert keyring.keys == (C, A, B)
    assert keyring.primary == C


def test_a_removed_key_no_longer_decrypts() -> None:
    payload = Keyring([B]).encrypt(b"hello", aad=b"", nonce=NONCE)
    keyring = Keyring([A, B])
    keyring.remove(B)
    keyring.remove(B)

    assert keyring.keys == (A,)
    assert reason_of(keyring, payload) == "decrypt-failed"


def test_the_primary_key_cannot_be_removed_nor_an_unknown_one_used() -> None:
    keyring = Keyring([A, B])

    with pytest.raises(StateError):
        keyring.remove(A)
    with pytest.raises(StateError):
        keyring.use(C)

    assert keyring.keys == (A, B)


@pytest.mark.parametrize("keys", [[], [b"short"], [A, b"x" * 17]])
def test_a_keyring_needs_keys_of_16_24_or_32_bytes(keys: list[bytes]) -> None:
    with pytest.raises(ConfigError):
        Keyring(keys)


@given(st.binary(min_size=1, max_size=100), st.sampled_from([0, 1]), st.binary(max_size=10))
def test_encryption_round_trips(plaintext: bytes, version: int, aad: bytes) -> None:
    payload = Keyring([A]).encrypt(plaintext, aad=aad, nonce=NONCE, version=version)

    assert Keyring([A]).decrypt_untrusted(payload, aad=aad) == plaintext
    assert (len(payload) - 29 == len(plaintext)) == (version == 1)


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"", "empty"),
        (encrypted(b"hello", version=2), "bad-encryption"),
        (encrypted(b"", version=1)[:28], "bad-encryption"),
        (encrypted(b"x" * 15, version=0), "bad-encryption"),
        (encrypted(b"", version=1), "empty"),
        (encrypted(b"\x10" * 16, version=0), "empty"),
        (encrypted(b"x" * 15 + b"\x00", version=0), "bad-padding"),
        (encrypted(b"x" * 15 + b"\x11", version=0), "bad-padding"),
        (encrypted(b"x" * 15 + b"\xff", version=0), "bad-padding"),
    ],
)
def test_malformed_payload_is_rejected(payload: bytes, reason: str) -> None:
    assert reason_of(Keyring([A]), payload) == reason


@given(st.data())
def test_corrupted_payload_is_rejected(data: st.DataObject) -> None:
    payload = bytearray(encrypted(b"hello gossip", version=1))
    position = data.draw(st.integers(0, len(payload) - 1))
    payload[position] ^= data.draw(st.integers(1, 255))
    refused = reason_of(Keyring([A]), bytes(payload))

    assert refused in ("decrypt-failed", "bad-encryption")


def test_restored_keys_replace_the_current_ones() -> None:
    keyring = Keyring([A, C])
    keyring.restore([B, A])

    assert keyring.keys == (B, A)
    assert keyring.open_untrusted(encrypted(b"x", version=1, key=A), aad=b"") == (b"x", A)


@pytest.mark.parametrize("keys", [A, ["a" * 16]], ids=["one key", "text"])
def test_keys_must_be_a_list_of_bytes(keys: list[bytes]) -> None:
    with pytest.raises(ConfigError, match="list of keys"):
        Keyring(keys)


@pytest.mark.parametrize("size", [1, 15, 16, 17])
def test_version_0_is_padded_to_whole_blocks(size: int) -> None:
    plaintext, pad = b"x" * size, 16 - size % 16
    payload = encrypted(plaintext + bytes([pad]) * pad, version=0)

    assert Keyring([A]).encrypt(plaintext, aad=b"", nonce=NONCE, version=0) == payload
    assert Keyring([A]).decrypt_untrusted(payload, aad=b"") == plaintext


def test_padding_longer_than_a_block_is_rejected_in_a_long_message_too() -> None:
    assert reason_of(Keyring([A]), encrypted(b"\x11" * 32, version=0)) == "bad-padding"


SECRET = UserMessage(b"secret")


def sealed(way: str, pool: PoolConfig, keyring: Keyring | None) -> bytes:
    def new_nonce() -> bytes:
        return NONCE

    if way == "datagram":
        codec = PacketCodec(pool, keyring, new_nonce=new_nonce)
        return codec.encode([encode_message(SECRET)], crc=False)
    encoder = StreamEncoder(pool, keyring, new_nonce=new_nonce)
    return b"".join(encoder.encode(SECRET, dialled=way == "request"))


def is_accepted(way: str, pool: PoolConfig, keyring: Keyring | None, data: bytes) -> bool:
    if way == "datagram":
        decoded = PacketCodec(pool, keyring, new_nonce=bytes).decode_untrusted(data)
        return decoded.messages == [SECRET]
    decoder = StreamDecoder(pool, keyring, dialled=way == "reply")
    decoder.feed(data)
    decoder.feed_end()
    try:
        while decoder.advance() is not Progress.DONE:
            pass
    except DecodeError:
        return False
    return decoder.message == SECRET


@pytest.mark.parametrize("way", ["datagram", "request", "reply"])
def test_each_encryption_setting_controls_only_its_own_direction(way: str) -> None:
    for has_key, incoming, outgoing, label in product(*[[False, True]] * 3, ["", "pool"]):
        pool = PoolConfig(label=label, verify_incoming=incoming, verify_outgoing=outgoing)
        keyring, strict = Keyring([A, B]) if has_key else None, PoolConfig(label=label)

        assert (b"secret" not in sealed(way, pool, keyring)) is (has_key and outgoing), pool
        senders = None, Keyring([A]), Keyring([B]), Keyring([C])
        accepted = [is_accepted(way, pool, keyring, sealed(way, strict, one)) for one in senders]
        assert accepted == [not (has_key and incoming), has_key, has_key, False], pool


@pytest.mark.parametrize("way", ["datagram", "request", "reply"])
@pytest.mark.parametrize("skips_check", [False, True])
def test_pool_with_the_same_key_and_another_label_is_rejected(way: str, skips_check: bool) -> None:
    pool, keyring = PoolConfig(label="pool", skip_inbound_label_check=skips_check), Keyring([A])
    for label in "", "pole", "pool":
        data = sealed(way, PoolConfig(label=label), keyring)
        if skips_check and label and way != "reply":
            assert not is_accepted(way, pool, keyring, data)
            data = data[2 + len(label) :]

        assert is_accepted(way, pool, keyring, data) is (label == "pool")


def test_room_for_encryption_is_reserved_only_if_datagrams_are_encrypted() -> None:
    for keyring, incoming, outgoing in product([None, Keyring([A])], *[[False, True]] * 2):
        pool = PoolConfig(verify_incoming=incoming, verify_outgoing=outgoing)
        codec = PacketCodec(pool, keyring, new_nonce=lambda: NONCE)

        assert len(codec.encode([bytes(codec.room_bytes(1400))], crc=False)) == 1400


@pytest.mark.parametrize("key", [None, A, B])
def test_decoded_datagram_names_the_key_that_decrypted_it(key: bytes | None) -> None:
    pool = PoolConfig(verify_incoming=False)
    datagram = sealed("datagram", pool, key and Keyring([key]))

    assert PacketCodec(pool, Keyring([A, B]), new_nonce=bytes).decode_untrusted(datagram).key == key


@pytest.mark.parametrize("excess", [0, 1])
def test_encrypted_frame_is_accepted_up_to_the_size_limit(
    monkeypatch: pytest.MonkeyPatch, excess: int
) -> None:
    pool, keyring = PoolConfig(), Keyring([A])
    data = sealed("request", pool, keyring)
    monkeypatch.setattr("gossip.wire.limits.FRAME_BYTES_MAX", len(data) - 5 - excess)

    assert is_accepted("request", pool, keyring, data) is (not excess)
