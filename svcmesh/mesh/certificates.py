"""Creates mesh certificates: CA roots, and leaves that identify a service by SPIFFE URI.

They have the same contents as Consul's, so the two interoperate. A leaf also has its service's DNS
names, so that any TLS client can verify it.

Imported on first use, because `cryptography.x509` takes 5 MB of memory.
"""

import re
import secrets
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Final
from uuid import uuid4

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec.structs import replace

from svcmesh.errors import SvcmeshError
from svcmesh.mesh.ca_config import CaConfig, RootSpec, root_spec
from svcmesh.mesh.records import CertificateAuthority, Leaf, Root
from svcmesh.net.tls.mesh_ca import NAME_PREFIX
from svcmesh.net.tls.signing import (
    CA_KEY_USAGES,
    PrivateKey,
    PublicKey,
    common_name,
    key_id_of,
    key_pem,
    public_der,
    sign,
)

SERIAL_BITS: Final = 62
"""Serial numbers appear as JSON numbers, which Consul clients parse into 64 bits."""
SERIAL_MASK: Final = 2**64 - 1
"""As in Consul, the API reports the low 64 bits of a root's serial number, which can have 160."""
CURVES: Final = (ec.SECP224R1, ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
"""The elliptic curves that Envoy and Go can verify."""
RSA_EXPONENT: Final = 65537
SKEW: Final = timedelta(hours=1)
"""Certificates are backdated by this for clock skew; leaves by at most a quarter of their TTL."""
COMMON_NAME_MAX: Final = 64
_LABEL: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_PATH: Final = re.compile(r"[A-Za-z0-9._~!$&'()*+,;=:@-]{1,65536}")
"""One segment of a URI's path. No registered service has a longer name."""


class AuthorityError(SvcmeshError):
    """A private key or certificate is invalid, or cannot be used for signing."""


def make_key(key_type: str = "ec", bits: int = 256) -> str:
    """Generate a private key in PEM format. A large RSA key can take a second."""
    if key_type == "rsa":
        return key_pem(rsa.generate_private_key(RSA_EXPONENT, bits)).decode()
    curve = next(curve for curve in CURVES if curve.key_size == bits)
    return key_pem(ec.generate_private_key(curve())).decode()


def public_key(key: str) -> bytes:
    """Return the DER-encoded public key of a PEM private key."""
    return public_der(_load_key(key).public_key())


def make_authority(settings: dict[str, str], *, now_utc: float) -> CertificateAuthority:
    """Create a CA with a new trust domain, key and self-signed root."""
    cluster_id = str(uuid4())
    key = make_key()
    root = _root(cluster_id, key, "", life_s=RootSpec().life_s, now_utc=now_utc)
    return CertificateAuthority(cluster_id, (root,), key, settings)


def configured_authority(config: CaConfig, *, now_utc: float) -> CertificateAuthority:
    """Create a CA with a new trust domain, and the root and the settings that `config` chooses.

    Raises:
        AuthorityError: The key or certificate in `config` is invalid or has expired.
    """
    cluster_id = str(uuid4())
    key = key_pem(_load_key(config.private_key or make_key(*config.root.key))).decode()
    root = _root(cluster_id, key, config.root_cert, life_s=config.root.life_s, now_utc=now_utc)
    return CertificateAuthority(
        cluster_id, (root,), key, config.settings, config=config.public_json
    )


def check_provided(key: str, certificate: str) -> None:
    """Raise `AuthorityError` unless a PEM key and its root certificate, if any, are fit for a CA.

    Expiration is ignored, because a server must start even if its first root was replaced long ago.
    """
    _load_key(key)
    if certificate:
        begins_utc = _load(certificate).not_valid_before_utc.timestamp()
        _root("", key, certificate, life_s=0.0, now_utc=begins_utc)


def with_root(
    authority: CertificateAuthority,
    key: str,
    certificate: str,
    *,
    leaf_life_s: float,
    now_utc: float,
) -> CertificateAuthority:
    """Return the CA rotated to a new root. Previous roots that have not expired remain trusted.

    The CA is returned unchanged if it already signs with the root `certificate`.

    Args:
        authority: The current CA.
        key: The new root's PEM private key; empty to generate one.
        certificate: An operator-provided PEM root certificate; empty to generate one.
        leaf_life_s: The leaf TTL, for which the previous root must remain trusted.
        now_utc: The current Unix time.

    Raises:
        AuthorityError: The key or certificate is invalid.
    """
    spec = root_spec(authority)
    key = key or make_key(*spec.key)
    root = _root(authority.cluster_id, key, certificate, life_s=spec.life_s, now_utc=now_utc)
    former = authority.roots[0]
    has_root_key = not authority.intermediate and signing_problem(authority) is None
    if root.id == former.id and has_root_key:
        return authority
    rekeyed = replace(authority, key=key_pem(_load_key(key)).decode(), intermediate="")
    if root.id == former.id:
        return rekeyed
    others = tuple(one for one in authority.roots[1:] if one.id != root.id)
    if former.ends_s_utc <= now_utc:
        # An expired root cannot cross-sign, and all of its leaves have expired with it.
        return replace(rekeyed, roots=(root, *others))
    former = replace(former, last_leaf_ends_s_utc=int(now_utc + leaf_life_s))
    if not has_root_key:
        # A CA that was imported from a secondary datacenter cannot cross-sign.
        return replace(rekeyed, roots=(root, former, *others))
    subject, issuer = _load(root.certificate), _load(former.certificate)
    # The previous root cross-signs the new one.
    bridge = sign(
        _load_key(key).public_key(),
        _load_key(authority.key),
        issuer,
        name=subject.subject,
        serial=_new_serial(),
        not_before=datetime.fromtimestamp(int(now_utc), UTC) - SKEW,
        not_after=min(issuer.not_valid_after_utc, subject.not_valid_after_utc),
        key_usages=CA_KEY_USAGES,
        # By this URI, agents know that the new key cannot certify a server (`is_from_mesh_ca`).
        extensions=[_uri(f"spiffe://{authority.trust_domain}")],
        key_id=key_id_of(subject),
    )
    return replace(rekeyed, roots=(replace(root, bridge=_pem(bridge)), former, *others))


def without_former(authority: CertificateAuthority) -> CertificateAuthority:
    """Return the CA with only its active root, for example after a key was compromised."""
    return replace(authority, roots=(replace(authority.roots[0], bridge=""),))


def sign_leaf(
    authority: CertificateAuthority,
    service: str,
    key: bytes,
    *,
    datacenter: str,
    domains: Iterable[str],
    life_s: float,
    now_utc: float,
) -> Leaf:
    """Sign a leaf certificate for a service.

    Args:
        authority: The CA, including its private key.
        service: The service name, as requested.
        key: The service's DER public key, from `public_key`.
        datacenter: The service's datacenter.
        domains: The DNS domains for the certificate's DNS names.
        life_s: The certificate's TTL.
        now_utc: The current Unix time.

    Raises:
        AuthorityError: The name or key is invalid, or the CA cannot sign a valid certificate.
    """
    _check_can_sign(authority)
    root = authority.roots[0]
    issuer = _load(authority.intermediate or root.certificate)
    _check_not_expired(issuer, now_utc=now_utc)
    issuer_key = _load_key(authority.key)
    subject_key = _load_public(key)
    if not _PATH.fullmatch(service):
        raise AuthorityError(f"invalid service name for a certificate: {service!r}")
    now = datetime.fromtimestamp(int(now_utc), UTC)
    begins = now - min(SKEW, timedelta(seconds=life_s / 4))
    ends = min(begins + timedelta(seconds=life_s), issuer.not_valid_after_utc)
    names = _names_of(authority.uri_of(datacenter, service), service, datacenter, domains)
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
    certificate = sign(
        subject_key,
        issuer_key,
        issuer,
        name=_name(service),
        serial=_new_serial(),
        not_before=begins,
        not_after=ends,
        key_usages=("digital_signature", "key_agreement"),
        extensions=(names, x509.ExtendedKeyUsage(usages)),
    )
    return _leaf(certificate, _pem(certificate) + authority.intermediate + root.bridge, root.id)


def request_leaf(
    uri: str, service: str, key: str, *, datacenter: str, domains: Iterable[str]
) -> str:
    """Return a PEM certificate signing request (PKCS #10) for a service.

    `uri` is the service's SPIFFE ID, `key` its PEM private key, and `domains` the DNS domains.
    """
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(_name(service))
        .add_extension(_names_of(uri, service, datacenter, domains), critical=False)
        .sign(_load_key(key), hashes.SHA256())
    )
    return request.public_bytes(serialization.Encoding.PEM).decode()


def read_leaf(chain: str, root_id: str) -> Leaf:
    """Parse a PEM leaf certificate chain that an external CA issued under `root_id`.

    Raises:
        AuthorityError: `chain` is not a PEM certificate.
    """
    return _leaf(_load(chain), chain, root_id)


def certify_authority(
    authority: CertificateAuthority, key: bytes, *, datacenter: str, now_utc: float
) -> str:
    """Sign and return the PEM intermediate CA certificate of a secondary datacenter.

    Raises:
        AuthorityError: The public key is invalid, or the root has expired or its key is missing.
    """
    _check_can_sign(authority)
    if authority.intermediate:
        raise AuthorityError("this CA is itself an intermediate CA, and cannot sign another one")
    issuer = _load(authority.roots[0].certificate)
    _check_not_expired(issuer, now_utc=now_utc)
    certificate = sign(
        _load_public(key),
        _load_key(authority.key),
        issuer,
        name=_name(f"{NAME_PREFIX} {datacenter}"),
        serial=_new_serial(),
        not_before=datetime.fromtimestamp(int(now_utc), UTC) - SKEW,
        not_after=issuer.not_valid_after_utc,
        key_usages=CA_KEY_USAGES,
        extensions=[_uri(f"spiffe://{authority.trust_domain}")],
        path_length=0,
    )
    return _pem(certificate)


def is_from_active_root(certificate: str, authority: CertificateAuthority) -> bool:
    """Return whether `certificate` is valid PEM, and signed by `authority`'s active root."""
    return bool(authority.roots) and _is_issued_by(certificate, authority.roots[0].certificate)


def is_cross_signed(certificate: str, root: Root, former: Root) -> bool:
    """Return whether `certificate` is signed by `former`, and has the public key of `root`.

    Raises:
        AuthorityError: The certificate of `root` is invalid.
    """
    return (
        _is_issued_by(certificate, former.certificate)
        and _load(certificate).public_key() == _load(root.certificate).public_key()
    )


def expiry_s_utc(certificate: str) -> int:
    """Return when a PEM certificate expires. Raises `AuthorityError` if it is invalid."""
    return int(_load(certificate).not_valid_after_utc.timestamp())


def signing_problem(authority: CertificateAuthority) -> str | None:
    """Return why the CA's leaf certificates would not verify against its active root, or None.

    This checks the private key against its certificate, and an intermediate CA against the root.
    It does not check expiration.
    """
    return _signing_problem(authority.key, authority.intermediate, authority.roots[0].certificate)


@lru_cache(maxsize=1)  # loading an RSA key is slow
def _signing_problem(key: str, intermediate: str, root: str) -> str | None:
    noun = "intermediate certificate" if intermediate else "root certificate"
    try:
        issuer = _load(intermediate or root)
        if issuer.public_key() != _load_key(key).public_key():
            return f"the private key does not match the {noun}"
        if not _is_authority(issuer):
            return f"the {noun} is not a CA certificate"
    except AuthorityError, ValueError, UnsupportedAlgorithm, x509.DuplicateExtension:
        return f"the private key or the {noun} is invalid"
    if intermediate and not _is_issued_by(intermediate, root):
        return "the intermediate certificate is not signed by the active root"
    return None


def _check_can_sign(authority: CertificateAuthority) -> None:
    if (problem := signing_problem(authority)) is not None:
        raise AuthorityError(f"the CA cannot sign: {problem}. Run `svcmesh doctor` on a server")


def _is_issued_by(certificate: str, issuer: str) -> bool:
    try:
        _load(certificate).verify_directly_issued_by(_load(issuer))
    except AuthorityError, ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def _is_authority(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return False


def _names_of(
    uri: str, service: str, datacenter: str, domains: Iterable[str]
) -> x509.SubjectAlternativeName:
    """Return a leaf's SANs: its SPIFFE URI and, if `service` is a DNS label, its DNS names."""
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri)]
    service, datacenter = service.lower(), datacenter.lower()
    if _LABEL.fullmatch(service):
        zones = [*domains]
        if _LABEL.fullmatch(datacenter):
            zones += [f"{datacenter}.{domain}" for domain in zones]
        # The wildcard covers lookups by tag, such as primary.db.service.consul.
        prefixes = f"{service}.service", f"{service}.connect", f"*.{service}.service"
        names += [x509.DNSName(f"{prefix}.{zone}") for zone in zones for prefix in prefixes]
    return x509.SubjectAlternativeName(names)


def _leaf(certificate: x509.Certificate, chain: str, root_id: str) -> Leaf:
    return Leaf(
        chain,
        _hex(certificate.serial_number),
        root_id,
        int(certificate.not_valid_before_utc.timestamp()),
        int(certificate.not_valid_after_utc.timestamp()),
    )


def _load_public(key: bytes) -> PublicKey:
    try:
        found = serialization.load_der_public_key(key)
    except ValueError as error:
        raise AuthorityError(f"invalid public key: {error}") from None
    if not isinstance(found, PublicKey):
        raise AuthorityError("unsupported public key type: expected an EC or RSA key")
    return found


def _root(cluster_id: str, key: str, certificate: str, *, life_s: float, now_utc: float) -> Root:
    private = _load_key(key)
    root = (
        _load(certificate)
        if certificate
        else _make_root(cluster_id, private, life_s=life_s, now_utc=now_utc)
    )
    if certificate:
        try:
            _check_provided_root(root, private, now_utc=now_utc)
        except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension) as error:
            # The key and the extensions are parsed on first use.
            raise AuthorityError(f"RootCert: invalid certificate: {error}") from None
    public = root.public_key()
    is_ec = isinstance(public, ec.EllipticCurvePublicKey)
    names = root.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return Root(
        id=_hex_pairs(root.fingerprint(hashes.SHA1())),  # noqa: S303 -- an ID, as in Consul
        name=str(names[0].value) if names else "Root",
        certificate=_pem(root),
        serial=root.serial_number & SERIAL_MASK,
        key_id=_hex_pairs(key_id_of(root)),
        key_type="ec" if is_ec else "rsa",
        key_bits=getattr(public, "key_size", 0),
        begins_s_utc=int(root.not_valid_before_utc.timestamp()),
        ends_s_utc=int(root.not_valid_after_utc.timestamp()),
        is_ours=not certificate,
    )


def _make_root(
    cluster_id: str, key: PrivateKey, *, life_s: float, now_utc: float
) -> x509.Certificate:
    begins = datetime.fromtimestamp(int(now_utc), UTC) - SKEW
    return sign(
        key.public_key(),
        key,
        name=_name(f"{NAME_PREFIX} {cluster_id[:8]}"),
        serial=_new_serial(),
        not_before=begins,
        not_after=begins + timedelta(seconds=life_s),
        key_usages=CA_KEY_USAGES,
        extensions=[_uri(f"spiffe://{cluster_id}.consul")],
    )


def _check_provided_root(root: x509.Certificate, key: PrivateKey, *, now_utc: float) -> None:
    """Reject an operator-provided root certificate that cannot be used for signing."""
    if root.public_key() != key.public_key():
        raise AuthorityError("RootCert: certificate does not match PrivateKey")
    try:
        root.verify_directly_issued_by(root)
    except ValueError, TypeError, InvalidSignature:
        text = "RootCert: not self-signed, or signed with an unsupported algorithm such as SHA-1"
        raise AuthorityError(text) from None
    if not _is_authority(root):
        raise AuthorityError("RootCert: not a CA certificate")
    if root.not_valid_after_utc.timestamp() <= now_utc:
        expired_utc = root.not_valid_after_utc
        raise AuthorityError(f"RootCert: certificate expired on {expired_utc:%Y-%m-%d}")
    if (begins := root.not_valid_before_utc).timestamp() > now_utc + SKEW.total_seconds():
        raise AuthorityError(f"RootCert: certificate is not valid before {begins:%Y-%m-%d %H:%M}")
    for extension in root.extensions:
        if isinstance(extension.value, x509.KeyUsage) and not extension.value.key_cert_sign:
            raise AuthorityError("RootCert: its key usage must include keyCertSign")


def _check_not_expired(issuer: x509.Certificate, *, now_utc: float) -> None:
    if (ends := issuer.not_valid_after_utc).timestamp() <= now_utc:
        raise AuthorityError(
            f"the CA certificate expired on {ends:%Y-%m-%d}: "
            "replace it with `svcmesh connect ca set-config`"
        )


def _load(certificate: str) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(certificate.encode())
    except ValueError as error:
        raise AuthorityError(f"RootCert: invalid PEM certificate: {error}") from None


def _load_key(key: str) -> PrivateKey:
    try:
        loaded = serialization.load_pem_private_key(key.encode(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise AuthorityError(f"PrivateKey: invalid PEM key: {error}") from None
    if not isinstance(loaded, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise AuthorityError("PrivateKey: expected an EC or RSA key")
    if isinstance(loaded, ec.EllipticCurvePrivateKey) and not isinstance(loaded.curve, CURVES):
        text = (
            f"PrivateKey: expected the curve P-224, P-256, P-384 or P-521, got {loaded.curve.name}"
        )
        raise AuthorityError(text)
    return loaded


def _pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _name(text: str) -> x509.Name:
    return common_name(text[:COMMON_NAME_MAX])


def _uri(text: str) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([x509.UniformResourceIdentifier(text)])


def _new_serial() -> int:
    return secrets.randbits(SERIAL_BITS) + 1


def _hex(serial: int) -> str:
    return _hex_pairs(serial.to_bytes((serial.bit_length() + 7) // 8, "big"))


def _hex_pairs(raw: Sequence[int] | bytes) -> str:
    return ":".join(f"{byte:02x}" for byte in raw)
