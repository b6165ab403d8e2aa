"""`/v1/connect/ca/configuration`: CA settings and root rotation."""

import logging
import time
from typing import Any, Final

from msgspec.structs import replace

from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.leader import at_leader, at_mesh_primary
from svcmesh.api.common.permissions import OPERATOR_READ, OPERATOR_WRITE
from svcmesh.api.components import Call
from svcmesh.api.mesh import records
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import parse_duration
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.mesh.records import SETTINGS, CertificateAuthority
from svcmesh.net.http.bodies import read_fields
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import empty_response, json_response

logger = logging.getLogger("mesh")

PATH: Final = "/v1/connect/ca/configuration"
PROVIDER: Final = "consul"
LEAF_S_MIN: Final = 3600.0
FAILED: Final = "Bad request: Request decode failed"


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", PATH, at_leader(get), OPERATOR_READ, DcForwarding.ANY)
    endpoints.add("PUT", PATH, at_leader(at_mesh_primary(put)), OPERATOR_WRITE, DcForwarding.ANY)


async def get(call: Call) -> Response:
    """Return the CA configuration, without the private key."""
    authority = await records.authority_of(call)
    body = {
        "Provider": PROVIDER,
        "Config": dict(sorted(authority.settings.items())),
        "State": None,
        "ForceWithoutCrossSigning": False,
        "CreateIndex": authority.create_index,
        "ModifyIndex": authority.modify_index,
    }
    return await json_response(call, body)


async def put(call: Call) -> Response:
    """Update the CA configuration. A new `PrivateKey` rotates the root.

    `DistrustOld`, a svcmesh extension, stops trusting all previous roots immediately.
    """
    fields = await read_fields(call.request, failed=FAILED)
    provider = fields.string("Provider") or PROVIDER
    config = fields.nested("Config") or JsonFields({}, DecodeOptions(failed=FAILED))
    key, certificate = config.string("PrivateKey"), config.string("RootCert")
    given = {name: config.raw(name) for name in SETTINGS}
    if not key and config.string("PrivateKeyType") not in ("", "ec"):
        text = "PrivateKeyType: only EC keys are generated; supply other key types in PrivateKey"
        raise ApiError(400, text)
    config.skip("PrivateKeyType", "PrivateKeyBits", "CSRMaxPerSecond", "CSRMaxConcurrent")
    config.skip("DisableCrossSigning")
    config.finish()
    distrusts_old = fields.boolean("DistrustOld")
    fields.skip("State", "ForceWithoutCrossSigning", "CreateIndex", "ModifyIndex")
    fields.finish()
    if provider != PROVIDER:
        text = f"Provider {provider!r} is not supported: only the built-in CA is available"
        raise ApiError(500, text)
    if certificate and not key:
        raise ApiError(500, "RootCert: its PrivateKey is missing")
    authority = await records.authority_of(call)
    table = await records.read(call)
    changed = replace(authority, settings=authority.settings | _settings(given))
    if distrusts_old and not key and not authority.roots[0].is_ours:
        text = "DistrustOld: the active root was supplied by an operator"
        raise ApiError(500, f"{text}, so PrivateKey and RootCert of the next root are required")
    if key or distrusts_old:
        changed = _with_root(changed, key, certificate, distrusts_old=distrusts_old)
    await records.put(call, table, changed)
    return empty_response()


def _with_root(
    authority: CertificateAuthority, key: str, certificate: str, *, distrusts_old: bool
) -> CertificateAuthority:
    from svcmesh.mesh.certificates import with_root, without_former

    now = time.time()
    try:
        changed = with_root(
            authority, key, certificate, leaf_life_s=authority.leaf_life_s, now_utc=now
        )
    except SvcmeshError as error:
        raise ApiError(500, f"error configuring the certificate authority: {error}") from error
    if changed is not authority:
        logger.info("rotated the service mesh CA: new root %s", changed.roots[0].id)
    return without_former(changed) if distrusts_old else changed


def _settings(given: dict[str, Any]) -> dict[str, str]:
    """Validate the CA's duration settings and return them as strings, skipping None values.

    Raises:
        ApiError: 500 if a value is not a duration, or `LeafCertTTL` is under one hour.
    """
    found: dict[str, str] = {}
    for name, value in given.items():
        if value is None:
            continue
        try:
            seconds = parse_duration(value) if isinstance(value, str) else float(value) / 1e9
        except (ValueError, TypeError):
            raise ApiError(500, f'{name}: expected a duration such as "72h"') from None
        if name == "LeafCertTTL" and seconds < LEAF_S_MIN:
            raise ApiError(500, "leaf cert TTL must be greater or equal than 1h0m0s")
        found[name] = value if isinstance(value, str) else f"{int(seconds)}s"
    return found
