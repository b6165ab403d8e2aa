"""What somebody looks for, as alerts and logs write it, and whether a text has it."""

import re
from collections.abc import Iterable, Sequence
from ipaddress import ip_address
from typing import Final

from msgspec import Struct

LETTERS_MAX: Final = 256
WORDS_MAX: Final = 8

WHOLE, BEGINS, WITHIN = 0, 1, 2
"""How well a text has a word, the best first."""

_URL: Final = re.compile(r"[a-z][a-z0-9+.-]*://(?:[^/@]*@)?([^/?#]+)")
_PORT: Final = re.compile(r"(.+):([0-9]{1,5})")
_AROUND: Final = "\"'`,;()<>{}"
_KINDS: Final = frozenset({"service", "node", "query", "addr"})
_PROTOCOLS: Final = frozenset({"tcp", "udp"})


class SearchTerm(Struct, frozen=True):
    """One word; something has to have all of them."""

    text: str
    """In lower case."""
    port: str = ""
    """The word, if it may be a port."""
    address: str = ""
    """The word, if it may be an address or what one begins with; as addresses are written."""


class SearchQuery(Struct, frozen=True):
    """All that somebody has typed."""

    words: tuple[SearchTerm, ...]
    """With what is around and between names taken apart: `http://10.0.0.5:80/x` is two words."""
    texts: tuple[str, ...]
    """The same as they were written, in lower case: keys and ids may look like anything."""


def read_wanted(text: str, domains: Iterable[str] = ()) -> SearchQuery:
    """Read what is looked for. `domains` are those of the agent's own DNS names."""
    texts = text.lower()[:LETTERS_MAX].split()[:WORDS_MAX]
    texts = [one.strip(_AROUND) or one for one in texts]
    endings = tuple(f".{domain.lower().strip('.')}" for domain in domains)
    parts = [part for one in texts for part in _parts(one, endings)]
    return SearchQuery(tuple(map(_word, parts)), tuple(texts))


def _parts(text: str, endings: tuple[str, ...]) -> Sequence[str]:
    """What a word names: a host, a port, a service, a tag."""
    if (url := _URL.match(text)) is not None:
        text = url[1]
    if (place := _PORT.fullmatch(text)) is not None and (
        ":" not in place[1] or place[1].startswith("[")
    ):
        return [*_parts(place[1], endings), place[2]]
    text = text.removeprefix("[").removesuffix("]") if text.startswith("[") else text
    name = text.removesuffix(".")
    for ending in endings:
        if name.endswith(ending):
            labels = name.removesuffix(ending).split(".")
            kinds = [place for place, label in enumerate(labels) if place and label in _KINDS]
            if kinds:
                named = [label.removeprefix("_") for label in labels[: kinds[0]]]
                return [one for one in named if one not in _PROTOCOLS] or [text]
    return [text]


def _word(text: str) -> SearchTerm:
    if text.isdecimal():
        return SearchTerm(text, port=text)
    try:
        return SearchTerm(text, address=str(ip_address(text)))
    except ValueError:
        is_begun = bool(re.fullmatch(r"[0-9.]+|[0-9a-f:]*:[0-9a-f:]*", text))
        return SearchTerm(text, address=text if is_begun else "")


def place_in(text: str, word: str) -> int | None:
    """How well a text has a word that is in lower case; None: not at all."""
    folded = text.lower()
    at = folded.find(word)
    if at < 0:
        return None
    return WITHIN if at else WHOLE if len(folded) == len(word) else BEGINS
