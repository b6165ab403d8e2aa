"""The mesh CA and the ACLs of a secondary datacenter.

`secondary.snap` is from Consul 1.8.7 without token replication, after one rotation of the root.
"""

from collections.abc import Callable
from itertools import pairwise
from typing import Any

import pytest
from cryptography import x509

from svcmesh.acl.records import ANONYMOUS
from svcmesh.mesh.certificates import (
    AuthorityError,
    certify_authority,
    make_authority,
    make_key,
    public_key,
    sign_leaf,
    with_root,
)
from svcmesh.mesh.records import CertificateAuthority
from svcmesh.migration.snapshot.conversion import convert_untrusted
from svcmesh.migration.snapshot.kinds import HEADER, RecordType
from svcmesh.migration.snapshot.stream import read_untrusted
from svcmesh.store.forwarding.archive import ArchiveError, SnapshotArchive
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.mesh_component import MeshComponent
from tests.svcmesh.migration.snapshot.archives import (
    TOKEN,
    build_snapshot,
    imported,
    restored,
    sample,
)


def leaf_chain(authority: CertificateAuthority) -> list[x509.Certificate]:
    now_utc = authority.roots[0].begins_s_utc + 86400
    key = public_key(make_key())
    leaf = sign_leaf(
        authority, "web", key, datacenter="dc2", domains=[], life_s=3600, now_utc=now_utc
    )
    return x509.load_pem_x509_certificates(leaf.chain.encode())


def verify(chain: list[x509.Certificate], root: str) -> None:
    for subject, issuer in pairwise([*chain, x509.load_pem_x509_certificate(root.encode())]):
        subject.verify_directly_issued_by(issuer)


def changed(name: str, field: str, value: str) -> SnapshotArchive:
    """Return a sample with a different value in the CA's provider state."""
    with sample(name) as given:
        records: list[tuple[int, Any]] = [
            (one.type, one.value | {field.encode(): value} if is_state else one.value)
            for one in read_untrusted(given.file())
            if one.type != HEADER
            for is_state in [one.type == RecordType.CA_KEY]
        ]
    return build_snapshot(*records)


def notes_of(given: SnapshotArchive) -> str:
    notes = list[str]()
    with given, convert_untrusted(given, note=notes.append):
        return "\n".join(notes)


def foreign_intermediate() -> tuple[str, str]:
    key, now_utc = make_key(), 1_800_000_000
    other = make_authority({}, now_utc=now_utc)
    return key, certify_authority(other, public_key(key), datacenter="dc2", now_utc=now_utc)


def test_leaves_verify_against_the_active_and_the_previous_root() -> None:
    authority = imported(sample("secondary"))
    active, previous = authority.roots
    chain = leaf_chain(authority)
    verify(chain[:2], active.certificate)
    verify(chain, previous.certificate)


def test_notes_name_the_intermediate_and_the_missing_tokens() -> None:
    notes = notes_of(sample("secondary"))
    assert "intermediate CA of a secondary datacenter, and expires on 2027-12-26" in notes
    assert "no global tokens" in notes


@pytest.mark.parametrize(
    ("name", "field", "value", "reason"),
    [
        ("mesh", "PrivateKey", make_key, "does not match the root"),
        ("mesh", "PrivateKey", lambda: "text", "is invalid"),
        ("secondary", "PrivateKey", make_key, "does not match the intermediate"),
        ("secondary", "IntermediateCert", str, "does not match the root"),
    ],
)
def test_key_that_does_not_match_its_certificate_is_rejected(
    name: str, field: str, value: Callable[[], str], reason: str
) -> None:
    with pytest.raises(ArchiveError, match=f"the mesh CA: .*{reason}.*-skip=mesh"):
        restored(changed(name, field, value()))
    state = restored(changed(name, field, value()), ["mesh"])
    assert state.part(MeshComponent).table.authority is None


def test_intermediate_of_another_root_cannot_sign() -> None:
    authority = imported(sample("secondary"))
    key, intermediate = foreign_intermediate()
    with pytest.raises(AuthorityError, match="not signed by the active root"):
        leaf_chain(CertificateAuthority("id", authority.roots, key, intermediate=intermediate))


def test_ca_without_a_key_is_omitted_with_a_note() -> None:
    assert "the mesh CA is omitted" in notes_of(changed("mesh", "PrivateKey", ""))


@pytest.mark.parametrize("has_intermediate", [True, False])
def test_rotation_gives_an_imported_ca_a_working_root(has_intermediate: bool) -> None:
    """Release 1.0.0 imported the key without the intermediate certificate."""
    authority = imported(sample("secondary"))
    if not has_intermediate:
        authority = CertificateAuthority("id", authority.roots, authority.key)
    now_utc = authority.roots[0].begins_s_utc + 86400
    rotated = with_root(authority, "", "", leaf_life_s=3600, now_utc=now_utc)
    verify(leaf_chain(rotated), rotated.roots[0].certificate)
    assert rotated.roots[1].id == authority.roots[0].id


def test_intermediate_ca_signs_no_other_intermediate() -> None:
    with pytest.raises(AuthorityError, match="itself an intermediate"):
        certify_authority(imported(sample("secondary")), b"", datacenter="dc3", now_utc=0)


def test_acls_of_a_secondary_cannot_be_bootstrapped_again() -> None:
    anonymous = (17, {**TOKEN, "AccessorID": ANONYMOUS, "SecretID": "anonymous"})
    assert restored(sample("secondary")).part(AclComponent).is_bootstrapped
    assert restored(build_snapshot(anonymous, (17, TOKEN))).part(AclComponent).is_bootstrapped
    assert not restored(build_snapshot(anonymous)).part(AclComponent).is_bootstrapped


def test_leaf_ttl_in_nanoseconds_is_imported() -> None:
    with sample("mesh") as given:
        records = [one for one in read_untrusted(given.file()) if one.type != HEADER]
    (settings,) = (one.value for one in records if one.type == RecordType.CA_SETTINGS)
    settings[b"Config"][b"LeafCertTTL"] = 7200 * 10**9
    authority = imported(build_snapshot(*((one.type, one.value) for one in records)))
    assert authority.settings["LeafCertTTL"] == "7200s"
