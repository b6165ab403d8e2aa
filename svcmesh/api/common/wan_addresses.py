"""WAN address translation for responses from other datacenters.

As with Consul's `translate_wan_addrs`, a node's or service's `wan` tagged address replaces its
regular address.
"""

import zlib
from typing import Any, Final

import orjson

from svcmesh.net.http.encoding import GZIP

Json = Any
"""A decoded response body of the svcmesh HTTP API."""

TRANSLATED: Final = {"X-Consul-Translate-Addresses": "true"}


def translated_answer(answer: object) -> object:
    """Use WAN addresses in a packed response. Return it unchanged if its body is not JSON."""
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
    """Return a copy of `value` with each address replaced by its `wan` tagged address, if any."""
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
