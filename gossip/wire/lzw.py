"""LZW decompression for gossip (4.4): least significant bit first, 8-bit literals.

This is the GIF variant: codes grow from 9 to 12 bits without "early change". Decoding is
incremental so that a large stream does not block the event loop. There is no compressor: it would
cost more time than it saves, and all members accept uncompressed messages.
"""

from typing import Final

from gossip.errors import DecodeError
from gossip.wire import reasons

_CLEAR: Final = 256
_END: Final = 257
_FIRST_WIDTH: Final = 9
_WIDTH_MAX: Final = 12
_LITERALS: Final = [bytes((byte,)) for byte in range(256)] + [b"", b""]
"""The initial expansion of each code. The entries for the two control codes are unused."""


def decompress_untrusted(compressed: bytes, *, output_bytes_max: int) -> bytes:
    """Decompress `compressed` in one step, as is suitable for datagrams.

    Raises:
        DecodeError: The data is invalid or truncated, or expands beyond `output_bytes_max`.
    """
    decoder = LzwDecoder(compressed, output_bytes_max=output_bytes_max)
    is_finished = decoder.advance(codes_max=len(compressed) + 1)
    assert is_finished, "codes have at least 9 bits, so their input ended first"
    return bytes(decoder.output)


class LzwDecoder:
    """Incrementally decompresses one LZW stream into `output`.

    Invariant: while there is a previous code, the next free code is `len(table)`, so exactly the
    codes below it have entries.
    """

    def __init__(self, compressed: bytes, *, output_bytes_max: int) -> None:
        self.output = bytearray()
        self._input, self._output_bytes_max = compressed, output_bytes_max
        self._position = 0
        self._bits = 0
        self._bit_count = 0
        self._width = _FIRST_WIDTH
        self._last_code = _END
        self._previous: bytes | None = None
        self._table = _LITERALS.copy()

    def advance(self, *, codes_max: int) -> bool:
        """Decode at most `codes_max` codes. Return True when the end code is reached.

        Raises:
            DecodeError: A code is invalid, the input is truncated, or the output is too large.
        """
        data, size = self._input, len(self._input)
        position, bits, bit_count = self._position, self._bits, self._bit_count
        table, output = self._table, self.output
        width, last_code, previous = self._width, self._last_code, self._previous
        room = self._output_bytes_max - len(output)
        for _ in range(codes_max):
            while bit_count < width:
                if position == size:
                    raise DecodeError(reasons.BAD_COMPRESSION, "no end code")
                bits |= data[position] << bit_count
                position += 1
                bit_count += 8
            code = bits & (1 << width) - 1
            bits >>= width
            bit_count -= width
            if code < _CLEAR or _END < code < len(table):
                expansion = table[code]
            elif code == _CLEAR:
                del table[_END + 1 :]
                width, last_code, previous = _FIRST_WIDTH, _END, None
                continue
            elif code == _END:
                return True
            elif code == last_code and previous is not None:
                expansion = previous + previous[:1]
            else:
                raise DecodeError(reasons.BAD_COMPRESSION, f"LZW code {code} is not defined")
            room -= len(expansion)
            if room < 0:
                raise DecodeError(
                    reasons.EXPANSION_TOO_LARGE, f"above {self._output_bytes_max} bytes"
                )
            output += expansion
            if previous is not None:
                table.append(previous + expansion[:1])
            previous = expansion
            last_code += 1
            if last_code == 1 << width:
                if width < _WIDTH_MAX:
                    width += 1
                else:
                    previous = None
                    last_code -= 1
        self._position, self._bits, self._bit_count = position, bits, bit_count
        self._width, self._last_code, self._previous = width, last_code, previous
        return False
