"""WAN address translation for responses from other datacenters.

As with Consul's `translate_wan_addrs`, a node's or service's `wan` tagged address replaces its
regular address. Without one, `wan_ipv6` or else `wan_ipv4` does, and the port stays.
"""

import zlib
from typing import Any, Final

import orjson
from msgspec.structs import replace

from svcmesh.api.common.forwarded_messages import PackedResponse
from svcmesh.net.http.encoding import GZIP

Json = Any
"""A decoded response body of the svcmesh HTTP API."""

TRANSLATED: Final = {"X-Consul-Translate-Addresses": "true"}
"""As in Consul, every response of an agent with `translate_wan_addrs` has this header."""


def translated_answer(answer: PackedResponse) -> PackedResponse:
    """Use WAN addresses in a packed response. Return it unchanged if its body is not JSON."""
    headers, body = answer.headers, answer.content
    is_gzipped = headers.get("Content-Encoding") == "gzip"
    try:
        value = orjson.loads(zlib.decompress(body, wbits=GZIP) if is_gzipped else body)
    except zlib.error, ValueError:
        return answer
    plain_headers = {name: text for name, text in headers.items() if name != "Content-Encoding"}
    return replace(answer, headers=plain_headers, content=orjson.dumps(prefer_wan(value)))


def prefer_wan(value: Json) -> Json:
    """Return a copy of `value` with each address replaced by its `wan` tagged address, if any."""
    if isinstance(value, list):
        return [prefer_wan(item) for item in value]
    if not isinstance(value, dict):
        return value
    translated = {key: prefer_wan(inner) for key, inner in value.items()}
    for prefix in ("", "Service"):
        # A service name or a metadata key can be "TaggedAddresses" too, with any value.
        match value.get(f"{prefix}TaggedAddresses"):
            case {"wan": str(address)} if address:
                translated[f"{prefix}Address"] = address
            case {"wan": {"Address": address, "Port": port}}:
                if address:
                    translated[f"{prefix}Address"] = address
                if port:
                    translated[f"{prefix}Port"] = port
            case {"wan_ipv6": {"Address": address} | str(address)} | {
                "wan_ipv4": {"Address": address} | str(address)
            } if address:
                translated[f"{prefix}Address"] = address
            case _:
                pass
    return translated
