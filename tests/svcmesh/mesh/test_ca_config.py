"""CA settings that older servers cannot store require the current cluster version."""

import pytest

from svcmesh.mesh.records import CertificateAuthority, pack_records
from svcmesh.store.state.cluster_version import CA_ROOT_SETTINGS, MESH
from svcmesh.store.state.commands import MeshChange


@pytest.mark.parametrize(
    ("config", "version"),
    [
        ("", MESH),
        ('{"LeafCertTTL": "2h", "PrivateKeyType": "ec"}', MESH),
        ('{"PrivateKeyType": "rsa"}', CA_ROOT_SETTINGS),
        ('{"RootCertTTL": "9000h"}', CA_ROOT_SETTINGS),
    ],
)
def test_only_root_settings_need_a_later_cluster_version(config: str, version: int) -> None:
    body = [pack_records([CertificateAuthority("id", (), config=config)]), [], []]
    assert max(one.version for one in MeshChange(*body).features()) == version
