"""Reading non-KV records, using recorded responses and snapshots of Consul 1.8.7."""

import json
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest

from svcmesh.acl.records import Record
from svcmesh.migration.cutover.consul import AclsDisabledError, ReadResult
from svcmesh.migration.cutover.non_kv_records import read_non_kv_records, records_to_keep
from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.conversion import collect_untrusted
from svcmesh.migration.snapshot.stream import read_untrusted
from svcmesh.store.forwarding.archive import read_archive_untrusted

SAMPLES = Path(__file__).parents[1] / "snapshot" / "samples"
LISTS = {"tokens": "17", "policies": "19", "roles": "23", "binding-rules": "25"}


class Consul:
    """Serves the recorded ACL responses."""

    def __init__(self, *, has_acls: bool) -> None:
        self._has_acls, self.singly = has_acls, 0
        self._answers = json.loads((SAMPLES / "answers.json").read_text())["access"]

    async def get(self, path: str, *_: str, at: str = "") -> ReadResult:
        return ReadResult(self._find(path.removeprefix("/v1/")), 1)

    def _find(self, path: str) -> Any:
        if not path.startswith("acl/"):
            return []
        if not self._has_acls:
            raise AclsDisabledError("ACL support disabled")
        kind, _, id_ = path.removeprefix("acl/").partition("/")
        if kind in LISTS:
            return self._answers[LISTS[kind]]
        if kind == "auth-methods":
            return self._answers["27"]
        self.singly += kind != "auth-method"
        return next(one for one in self._answers["27"] if one["Name"] == id_)


def by_id(record: Record) -> tuple[str, str]:
    return type(record).__name__, record.id


@pytest.mark.parametrize("has_acls", [True, False])
async def test_all_acl_records_are_copied_and_unchanged_ones_not_reread(has_acls: bool) -> None:
    with (SAMPLES / "access.snap").open("rb") as file, read_archive_untrusted(file) as archive:
        known = records_to_keep(archive)
        saved, found = (StateBuilder(BytesIO(), (), agents=None) for _ in range(2))
        collect_untrusted(read_untrusted(archive.file()), saved)
    consul = Consul(has_acls=has_acls)
    reads: Any = consul
    records = await read_non_kv_records(reads, known, datacenter="dc1", at="s1")
    collect_untrusted(records, found)
    assert sorted(found.access, key=by_id) == sorted(saved.access, key=by_id)
    assert found.bootstrap_index == saved.bootstrap_index
    assert found.autopilot == saved.autopilot
    assert consul.singly == 0
