"""The host information of `/v1/agent/host`."""

import pytest

from svcmesh.api import host


@pytest.mark.parametrize(("stepping", "expected"), [("7", 7), ("unknown", 0)])
def test_processor_is_listed_whatever_its_stepping(stepping, expected, tmp_path, monkeypatch):
    (tmp_path / "cpuinfo").write_text(f"processor\t: 0\nstepping\t: {stepping}\n")
    monkeypatch.setattr(host, "PROC", tmp_path)
    assert [one["stepping"] for one in host.collect()["CPU"]] == [expected]
