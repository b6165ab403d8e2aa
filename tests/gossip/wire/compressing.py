"""An LZW compressor compatible with memberlist, for building compressed test messages."""

from gossip.wire.body import pack

CLEAR, END, CODES_MAX = 256, 257, 4096


def compress(plain: bytes) -> bytes:
    """Greedy longest match; the table is cleared when code 4095 is reached."""
    table: dict[tuple[int, int], int] = {}
    bits, bit_count, width, last_code, match = CLEAR, 9, 9, END, -1
    done = bytearray()

    def emit(code: int) -> None:
        nonlocal bits, bit_count
        bits |= code << bit_count
        bit_count += width
        while bit_count >= 8:
            done.append(bits & 255)
            bits >>= 8
            bit_count -= 8

    def count_code() -> bool:
        nonlocal last_code, width
        last_code += 1
        if last_code == 1 << width:
            width += 1
        if last_code < CODES_MAX - 1:
            return True
        emit(CLEAR)
        last_code, width = END, 9
        table.clear()
        return False

    for byte in plain:
        if match < 0:
            match = byte
        elif (longer := table.get((match, byte))) is not None:
            match = longer
        else:
            emit(match)
            if count_code():
                table[match, byte] = last_code
            match = byte
    if match >= 0:
        emit(match)
        count_code()
    emit(END)
    return bytes(done) + (bytes((bits,)) if bit_count else b"")


def compressed(message: bytes) -> bytes:
    """Wrap `message` in a compress message (type 9)."""
    return b"\x09" + pack({"Algo": 0, "Buf": compress(message)})
