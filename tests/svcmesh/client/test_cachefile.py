import json
from pathlib import Path

import pytest

from svcmesh.client import HealthStatus, Instance, ServiceQuery
from svcmesh.client.cachefile import CachedInstances, CacheFile

QUERY = ServiceQuery("web", tags=("a",), node_meta=(("k", "v"),))
INSTANCES = (
    Instance(
        service="web", id="web-1", node="n1", address="::1", port=80, tags=("a",),
        meta={"m": "1"}, status=HealthStatus.WARNING, weight=3, datacenter="dc1",
    ),
)  # fmt: skip


def test_saved_instances_round_trip(tmp_path: Path) -> None:
    assert CacheFile(tmp_path / "new", QUERY).save(INSTANCES, saved_utc=12.5)
    assert CacheFile(tmp_path / "new", QUERY).load() == CachedInstances(INSTANCES, 12.5)
    assert len(list((tmp_path / "new").iterdir())) == 1


def test_each_query_has_a_separate_file(tmp_path: Path) -> None:
    CacheFile(tmp_path, QUERY).save(INSTANCES, saved_utc=1.0)
    assert CacheFile(tmp_path, ServiceQuery("web")).load() is None


def test_service_name_cannot_escape_the_directory(tmp_path: Path) -> None:
    file = CacheFile(tmp_path, ServiceQuery("../../etc/passwd"))
    assert file.path.parent == tmp_path


@pytest.mark.parametrize(
    "content", [b"", b"{", b"[]", b"\xff", b'{"version": 1}', b'{"version": 99}']
)
def test_invalid_file_is_treated_as_missing(tmp_path: Path, content: bytes) -> None:
    file = CacheFile(tmp_path, QUERY)
    file.path.write_bytes(content)
    assert file.load() is None


def test_instance_with_invalid_field_is_rejected(tmp_path: Path) -> None:
    file = CacheFile(tmp_path, QUERY)
    file.save(INSTANCES, saved_utc=1.0)
    content = json.loads(file.path.read_text())
    content["instances"][0]["port"] = "eighty"
    file.path.write_text(json.dumps(content))
    assert file.load() is None


def test_write_failure_is_only_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "file").write_text("in the way")
    assert not CacheFile(tmp_path / "file", QUERY).save(INSTANCES, saved_utc=1.0)
    assert "cannot write cache file" in caplog.text


def test_query_without_a_port_keeps_the_file_of_release_2_0(tmp_path: Path) -> None:
    names = [CacheFile(tmp_path, ServiceQuery("web", port=port)).path.name for port in ("", "a")]
    assert names[0] == "web-aa8e5a729c04a681.json" != names[1]
