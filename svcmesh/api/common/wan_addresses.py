"""Answers of other data centers, with the addresses at which those are reached from here.

As in Consul with `translate_wan_addrs`: where a node or service has an address tagged `wan`, that
stands in place of its own.
"""

import zlib
from typing import Any, Final

import orjson

from svcmesh.net.http.encoding import GZIP

Json = Any
"""An answer's value, whose shape is our own API's."""

TRANSLATED: Final = {"X-Consul-Translate-Addresses": "true"}


def translated_answer(answer: object) -> object:
    """Translate a carried answer `[status, headers, body, run]`; as it is, if it is no JSON."""
    match answer:
        case [int() as status, dict() as headers, bytes() as body, run]:
            is_packed = headers.get("Content-Encoding") == "gzip"
            try:
                value = orjson.loads(zlib.decompress(body, wbits=GZIP) if is_packed else body)
            except (zlib.error, ValueError):
                return answer
            kept = {name: text for name, text in headers.items() if name != "Content-Encoding"}
            return [status, kept | TRANSLATED, orjson.dumps(prefer_wan(value)), run]
        case _:
            return answer


def prefer_wan(value: Json) -> Json:
    """The value with every `Address` that has a `wan` one beside it replaced by that."""
    if isinstance(value, list):
        return [prefer_wan(one) for one in value]
    if not isinstance(value, dict):
        return value
    found = {key: prefer_wan(inner) for key, inner in value.items()}
    for what in ("", "Service"):
        wan = (value.get(f"{what}TaggedAddresses") or {}).get("wan")
        if isinstance(wan, str):
            found[f"{what}Address"] = wan
        elif wan:
            found[f"{what}Address"], found[f"{what}Port"] = wan["Address"], wan["Port"]
    return found
