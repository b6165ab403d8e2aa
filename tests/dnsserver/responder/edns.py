"""Adds EDNS options to a query packet."""


def with_opt(packet: bytes, opt: bytes) -> bytes:
    return packet[:11] + bytes((packet[11] + 1,)) + packet[12:] + opt


SUBNET = b"\0\x08\0\7\0\1\x18\0\x0a\1\2"
