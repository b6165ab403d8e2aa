"""Objects of every kind that contain a marker, by which a test recognizes them in any response.

Every object is called `NAME`. Its marker, such as `secret-key-1`, names its kind and version.
"""

import re
from base64 import b64decode

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

NAME = "payroll"


def markers_in(body):
    """Return the kind and version of each marker in a response, also in base64."""
    # Values are written as JSON strings, so their base64 starts with that of `"secre`.
    decoded = map(b64decode, re.findall(r'"(InNlY3Jl[\w+/=]+)"', body))
    return set(re.findall(r"secret-([a-z]+)-(\d+)", f"{body} {[*decoded]}"))


def _writes(marker):
    """Return the path and body of a PUT for each kind of object."""
    meta, check = {"marker": marker}, {"Notes": marker, "Status": "passing"}
    service = {"Tags": [marker], "Meta": meta, "Port": 80, "Connect": {"Native": True}}
    return {
        # A hidden service on a readable node, and a readable service on a hidden node.
        "service": ("agent/service/register", {"Name": NAME, **service}),
        "check": (
            "agent/check/register",
            {"Name": NAME, "ServiceID": NAME, "TTL": "1h", **check},
        ),
        "node": (
            "catalog/register",
            {
                "Node": NAME,
                "Address": "127.0.0.2",
                "NodeMeta": meta,
                "Service": {"Service": "open"},
                "Check": {"Name": marker, **check, "Status": "warning"},
            },
        ),
        "key": (f"kv/{NAME}", marker),
        "subkey": (f"kv/{NAME}/{marker}", ""),
        "session": ("session/create", {"Name": marker, "Node": NAME, "NodeChecks": []}),
        "event": (f"event/fire/{NAME}", marker),
        "routing": (f"routing/{NAME}", {"Targets": [{"Name": f"{marker}.{NAME}"}, {"Name": NAME}]}),
        "entry": ("config", {"Kind": "service-defaults", "Name": NAME, "Meta": meta}),
        "intention": (
            f"connect/intentions/exact?source={NAME}&destination={NAME}",
            {"Action": "allow", "Description": marker},
        ),
        "query": ("query", {"Name": NAME, "Service": {"Service": NAME, "Tags": [f"!{marker}"]}}),
        "policy": ("acl/policy", {"Name": NAME, "Description": marker}),
        "role": ("acl/role", {"Name": NAME, "Description": marker}),
        "token": ("acl/token", {"Description": marker}),
        "method": (
            "acl/auth-method",
            {"Name": NAME, "Description": marker, "Type": "jwt", "Config": _JWT},
        ),
        "rule": (
            "acl/binding-rule",
            {"AuthMethod": NAME, "BindType": "service", "BindName": NAME, "Description": marker},
        ),
    }


_PUBLIC_KEY = ec.generate_private_key(ec.SECP256R1()).public_key()
_PEM = _PUBLIC_KEY.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
_JWT = {"JWTValidationPubKeys": [_PEM], "JWTSupportedAlgs": ["ES256"]}
KINDS = list(_writes(""))


class MarkedObjects:
    def __init__(self, server):
        self._server = server
        self.ids = {}
        """The IDs that the server has assigned, by kind."""

    async def create(self):
        for kind in KINDS:
            path, body = _writes(f"secret-{kind}-1")[kind]
            text = await self._send("POST" if kind == "query" else "PUT", path, body)
            found = re.search(r'"(?:Accessor)?ID": ?"([^"]+)"', text)
            self.ids[kind] = found[1] if found else NAME
        [intention] = (await self._server.http("GET", "/v1/connect/intentions")).json
        self.ids["intention"] = intention["ID"]
        await self._send("PUT", f"kv/{NAME}?acquire={self.ids['session']}", "secret-key-1")

    async def change(self, kind):
        """Write version 2 of an object."""
        path, body = _writes(f"secret-{kind}-2")[kind]
        is_updated_by_id = path.startswith(("acl/", "query"))
        await self._send("PUT", f"{path}/{self.ids[kind]}" if is_updated_by_id else path, body)

    async def _send(self, method, path, body):
        answer = await self._server.http(method, f"/v1/{path}", body)
        assert answer.status == 200, (path, answer.text)
        return answer.text
