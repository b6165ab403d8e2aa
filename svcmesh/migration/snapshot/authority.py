"""Converts and verifies the service mesh CA, so that old and new sidecars trust each other.

In a primary datacenter, Consul's provider state holds the root certificate and its private key. In
a secondary, it holds the primary's root, an intermediate certificate, and the intermediate's key.
"""

from datetime import UTC, datetime
from typing import Final

from msgspec.structs import replace

from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import parse_duration
from svcmesh.mesh.ca_config import duration_text, parse_config
from svcmesh.mesh.certificates import (
    AuthorityError,
    expiry_s_utc,
    is_cross_signed,
    signing_problem,
)
from svcmesh.mesh.records import SETTINGS, CertificateAuthority, Root
from svcmesh.migration.snapshot.builder import MESH, StateBuilder, UnsupportedRecordError
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import Fields, Raw, RawRecord, decode_strings, go_time_ns

WITHOUT_KEY: Final = (
    "the mesh CA is omitted because the snapshot lacks its private key, as with the Vault "
    "provider. Existing sidecars will not trust the CA that replaces it"
)


class CaReader:
    """Collects the roots, provider states and CA configuration, which `finish` assembles."""

    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder
        self._roots: list[Raw] = []
        self._provider_states: list[Fields] = []
        self._config: Fields = {}

    def add(self, record: RawRecord) -> None:
        match record.type:
            case RecordType.CA_ROOT:
                self._roots.append(record.value)
            case RecordType.CA_KEY:
                self._provider_states.append(decode_strings(record.value))
            case _:
                self._config = decode_strings(record.value)

    def finish(self) -> None:
        """Add the CA to the state, or report why it cannot be imported."""
        self._roots.sort(key=lambda raw: not raw[b"Active"])
        if not self._roots:
            return
        try:
            authority = self._authority()
        except AuthorityError as error:
            self._builder.reject(UnsupportedRecordError(MESH, f"the mesh CA: {error}"))
            return
        if authority is None:
            self._builder.notes.append(WITHOUT_KEY)
            return
        self._builder.mesh.append(authority)
        if authority.intermediate:
            expires = datetime.fromtimestamp(expiry_s_utc(authority.intermediate), UTC)
            self._builder.notes.append(
                "the mesh CA is the intermediate CA of a secondary datacenter, and expires on "
                f"{expires:%Y-%m-%d}. It is replaced once this datacenter replicates from a "
                "primary that runs svcmesh"
            )

    def _authority(self) -> CertificateAuthority | None:
        """Return the verified CA, or None if the snapshot has no key for the active root.

        Raises:
            AuthorityError: The CA would issue certificates that do not verify.
        """
        if not self._roots[0][b"Active"] or not self._config.get("ClusterID"):
            raise AuthorityError("it has no active root or no trust domain")
        given = self._config["Config"] or {}
        settings = {
            name: duration_text(given.get(name) or default) for name, default in SETTINGS.items()
        }
        roots = self._convert_roots(leaf_life_s=parse_duration(settings["LeafCertTTL"]))
        candidates = [
            CertificateAuthority(
                self._config["ClusterID"],
                roots,
                state["PrivateKey"],
                settings,
                self._config["CreateIndex"],
                self._config["ModifyIndex"],
                intermediate=_pem(state.get("IntermediateCert") or ""),
                config=_written_config(given),
            )
            for state in self._provider_states
            if state["PrivateKey"] and state["RootCert"].strip() == roots[0].certificate.strip()
        ]
        problem = None
        for authority in candidates:
            if (problem := signing_problem(authority)) is None:
                return authority
        if problem is not None:
            raise AuthorityError(problem)
        return None

    def _convert_roots(self, *, leaf_life_s: float) -> tuple[Root, ...]:
        """Return the roots. The active one is first, and has its cross-signed certificate.

        Raises:
            AuthorityError: A root certificate is invalid.
        """
        active, *former = (_root(raw, leaf_life_s) for raw in self._roots)
        # Consul lists cross-signed roots and the intermediates of a secondary in the same field.
        for certificate in decode_strings(self._roots[0]).get("IntermediateCerts") or ():
            if any(is_cross_signed(certificate, active, root) for root in former):
                active = replace(active, bridge=_pem(certificate))
        return active, *former


def _root(raw: Raw, leaf_life_s: float) -> Root:
    fields = decode_strings(raw)
    rotated_out_ns = go_time_ns(raw[b"RotatedOutAt"]) if raw.get(b"RotatedOutAt") else 0
    return Root(
        fields["ID"],
        fields["Name"],
        fields["RootCert"],
        fields["SerialNumber"],
        fields["SigningKeyID"],
        fields.get("PrivateKeyType") or "ec",
        fields.get("PrivateKeyBits") or 256,
        go_time_ns(raw[b"NotBefore"]) // 1_000_000_000,
        expiry_s_utc(fields["RootCert"]),
        last_leaf_ends_s_utc=int(rotated_out_ns / 1e9 + leaf_life_s) if rotated_out_ns else 0,
    )


def _pem(certificate: str) -> str:
    """End a PEM certificate with a newline, so that it can be part of a chain."""
    return certificate.strip() and f"{certificate.strip()}\n"


def _written_config(given: Fields) -> str:
    """Return the CA's `Config` in the form that svcmesh stores, or "" if that is not possible.

    The configuration of another provider, such as Vault, does not apply to the built-in CA.
    """
    try:
        return parse_config(given).public_json
    except SvcmeshError, TypeError:
        return ""
