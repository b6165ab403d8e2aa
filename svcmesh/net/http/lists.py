"""Incremental JSON encoding of long lists, so that the event loop can run between steps.

See `lib/loop/time_slicing.py`. `RowJsonCache` caches the JSON of catalog rows across responses.
"""

from collections.abc import Callable, Generator, Hashable, Iterable, Mapping, Sequence
from functools import partial
from io import BytesIO
from itertools import chain
from typing import Any, Final

from msgspec import Struct, field

from svcmesh.net.http.encoding import json_bytes, prettify
from svcmesh.net.http.repeats import RepeatFilter

FRAGMENTS_BYTES_MAX: Final = 24 * 1024 * 1024
FRAGMENT_OVERHEAD_BYTES: Final = 200
ROW_BYTES_MIN: Final = 512
"""A low estimate of the space that one cached row takes."""

ROWS_PER_STEP: Final = 4

PART_BYTES: Final = 256 * 1024
"""Bytes joined per step. Joining many megabytes at once would stall the event loop."""

_INDENT: Final = b"    "

# Any: the row type depends on the endpoint.
Render = Callable[[Any], object]
RowTest = Callable[[Any], bool]
ToJson = Callable[[Any], bytes]
Steps = Generator[None, None, bytes]


class Rows(Struct, frozen=True):
    """A list response: the rows, and how to filter, sort and render them as JSON."""

    rows: Sequence[Any]
    render: Render
    is_cacheable: bool = False
    """Whether each row's JSON may be cached in a `RowJsonCache`.

    The JSON must depend only on the row, and changed rows must be passed to `invalidate`.
    """
    expand: Callable[[Any], Iterable[Any]] | None = None
    """If set, expands each of `rows` into the rows to which all other options apply."""
    keep: RowTest | None = None
    """Selects the rows to include. None includes all."""
    distance: Callable[[Any], float] | None = None
    """The key of a stable sort. None keeps the original order."""
    key: Callable[[Any], str] | None = None
    """If set, the rows are encoded as a JSON object with these keys, instead of an array."""
    head: Mapping[str, object] = field(default_factory=dict)
    name: str = ""
    """If set, the response is an object with the fields of `head`, plus the rows under this name.
    """


class IncrementalJson(Struct, frozen=True):
    """A JSON response value that is expensive to build, and is therefore built in steps."""

    make: Callable[[], Generator[None, None, object]]
    """Returns a generator that builds a JSON value or `Rows` in short steps."""


class RowJsonCache:
    """Caches the encoded JSON of each row until the row changes.

    The whole cache is cleared when it would exceed `bytes_max`.
    """

    def __init__(self, bytes_max: int = FRAGMENTS_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._size_bytes = 0
        self._rendered: dict[Render, _Rendered] = {}
        self._repeats = RepeatFilter(bytes_max)

    def if_repeated(self, source: Hashable, row_count: int) -> RowJsonCache | None:
        """Record a read of the list `source`. Return this cache if it was also read recently."""
        is_repeated = row_count > 0 and self._repeats.note(source, row_count * ROW_BYTES_MIN)
        return self if is_repeated else None

    def encoder_for(self, render: Render) -> Callable[[Any], bytes]:
        """Return a caching function that encodes a row as JSON using `render`."""
        if render not in self._rendered:
            self._rendered[render] = _Rendered(render, self._make_room)
        return self._rendered[render].__getitem__

    def invalidate(self, rows: Iterable[Any]) -> None:
        """Evict the cached JSON of rows that have changed or been deleted."""
        if self._size_bytes:
            for rendered in self._rendered.values():
                for row in rows:
                    if (fragment := rendered.pop(row, None)) is not None:
                        self._size_bytes -= len(fragment) + FRAGMENT_OVERHEAD_BYTES

    def _make_room(self, fragment: bytes) -> None:
        size_bytes = len(fragment) + FRAGMENT_OVERHEAD_BYTES
        if self._size_bytes + size_bytes > self._bytes_max:
            self._size_bytes = 0
            for rendered in self._rendered.values():
                rendered.clear()
        self._size_bytes += size_bytes


class _Rendered(dict[Any, bytes]):
    """The cached JSON of rows for one render function, computed on first access."""

    def __init__(self, render: Render, make_room: Callable[[bytes], None]) -> None:
        super().__init__()
        self._render, self._make_room = render, make_room

    def __missing__(self, row: Any) -> bytes:  # noqa: ANN401 - as `Rows`
        fragment = json_bytes(self._render(row))
        self._make_room(fragment)
        self[row] = fragment
        return fragment


def encode(
    value: object,
    *,
    pretty: bool = False,
    is_exact: bool = False,
    fragments: RowJsonCache | None = None,
) -> Steps:
    """Return a generator that encodes a response value as JSON in short steps.

    `is_exact` has the same meaning as for `json_bytes`.
    """
    if isinstance(value, IncrementalJson):
        value = yield from value.make()
    if isinstance(value, Rows):
        to_json = partial(json_bytes, is_exact=True) if is_exact else json_bytes
        return (yield from _encode_rows(value, to_json, pretty=pretty, fragments=fragments))
    return encode_short(value, pretty=pretty, is_exact=is_exact)


def encode_short(value: object, *, pretty: bool = False, is_exact: bool = False) -> bytes:
    """Encode a plain value as JSON in one step. It must not be `Rows` or `IncrementalJson`."""
    body = json_bytes(value, is_exact=is_exact)
    return prettify(body) if pretty else body


def encode_few(rows: Iterable[Any], render: Render, fragments: RowJsonCache | None) -> bytes:
    """Encode a few rows as a JSON array in one step."""
    if fragments is None:
        return json_bytes([*map(render, rows)])
    return b"[%s]" % b",".join(map(fragments.encoder_for(render), rows))


def _encode_rows(
    value: Rows, to_json: ToJson, *, pretty: bool, fragments: RowJsonCache | None
) -> Steps:
    keep, expand, distance = value.keep, value.expand, value.distance
    to_items = _items_encoder(value, to_json, pretty=pretty, fragments=fragments)
    items, distances = list[bytes](), list[float]()
    for start in range(0, len(value.rows), ROWS_PER_STEP):
        rows = value.rows[start : start + ROWS_PER_STEP]
        if expand is not None:
            rows = list(chain.from_iterable(map(expand, rows)))
        if keep is not None:
            rows = list(filter(keep, rows))
        items += to_items(rows)
        if distance is not None:
            distances += map(distance, rows)
        yield
    if distance is not None:
        # Sorting indexes by plain numbers is stable, and several times faster than sorting tuples.
        items = [
            items[position] for position in sorted(range(len(items)), key=distances.__getitem__)
        ]
        yield
    separator = b",\n" if pretty else b","
    before, after = _frame(value, pretty=pretty, is_empty=not items)
    size_bytes = sum(map(len, items))
    if size_bytes <= PART_BYTES:
        return b"%s%s%s" % (before, separator.join(items), after)
    buffer = BytesIO()
    buffer.write(before)
    count = max(1, PART_BYTES * len(items) // size_bytes)
    for start in range(0, len(items), count):
        if start:
            buffer.write(separator)
        buffer.write(separator.join(items[start : start + count]))
        yield
    buffer.write(after)
    return buffer.getvalue()


def _items_encoder(
    value: Rows, to_json: ToJson, *, pretty: bool, fragments: RowJsonCache | None
) -> Callable[[Sequence[Any]], Iterable[bytes]]:
    """Return a function that encodes a batch of rows as pieces of JSON, to be joined with commas.

    Each row is a separate piece if the rows are cached, sorted, indented or written as the members
    of a JSON object. Otherwise one `to_json` call encodes the whole batch as a single piece. That
    is faster, because call overhead is most of the cost of encoding a small row.
    """
    cache = fragments if value.is_cacheable else None
    if cache is None and value.distance is None and value.key is None and not pretty:
        return lambda rows: [to_json([*map(value.render, rows)])[1:-1]] if rows else ()
    return partial(map, _row_encoder(value, to_json, pretty=pretty, fragments=cache))


def _row_encoder(
    value: Rows, to_json: ToJson, *, pretty: bool, fragments: RowJsonCache | None
) -> ToJson:
    render, key = value.render, value.key
    rendered: ToJson
    if fragments is None:
        rendered = lambda row: to_json(render(row))  # noqa: E731 -- shorter than a def
    else:
        rendered = fragments.encoder_for(render)
    if key is None and not pretty:
        return rendered
    depth = 2 if value.name else 1
    margin, colon = (_INDENT * depth, b": ") if pretty else (b"", b":")

    def to_item(row: Any) -> bytes:  # noqa: ANN401 - as `Rows`
        item = rendered(row)
        if pretty:
            item = prettify(item).rstrip(b"\n").replace(b"\n", b"\n" + margin)
        return margin + item if key is None else margin + to_json(key(row)) + colon + item

    return to_item


def _frame(value: Rows, *, pretty: bool, is_empty: bool) -> tuple[bytes, bytes]:
    """Return the JSON text that goes before and after the items."""
    before, after = (b"[", b"]") if value.key is None else (b"{", b"}")
    if not (pretty or value.name):
        return before, after
    end, colon, outer = (b"\n", b": ", _INDENT) if pretty else (b"", b":", b"")
    if pretty and not is_empty:
        before, after = before + b"\n", b"\n" + (outer if value.name else b"") + after
    if value.name:
        head = prettify(json_bytes(value.head)) if pretty else json_bytes(value.head)
        # Drop the closing brace, so that the rows can follow as one more field.
        head = head.rstrip()[:-1].rstrip() + (b"," if value.head else b"") + end
        before = b"".join([head, outer, json_bytes(value.name), colon, before])
        after = after + end + b"}"
    return before, after + end
