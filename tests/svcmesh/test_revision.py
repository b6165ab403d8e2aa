"""Identifying the git commit of a build."""

from pathlib import Path

import pytest

from svcmesh import revision


def test_an_installed_program_knows_what_it_was_made_from(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "REVISION").write_text("1d10dc1\n")
    monkeypatch.setattr(revision, "_WRITTEN", tmp_path / "REVISION")
    assert revision.revision.__wrapped__() == "1d10dc1"


def test_without_a_build_or_a_checkout_nothing_is_said(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(revision, "_WRITTEN", tmp_path / "svcmesh" / "REVISION")
    assert revision.revision.__wrapped__() == ""
