"""The forms in which `svcmesh intention` accepts an intention."""

import json
from pathlib import Path

import pytest

from tests.cli.conftest import Run, StubApi

PATH = "/v1/connect/intentions"
STORED = {
    "ID": "1", "SourceName": "web", "DestinationName": "db", "Action": "deny", "Description": "",
    "CreatedAt": "", "Meta": {"a-long-name": "shop"},
}  # fmt: skip


@pytest.mark.parametrize("prefix", ["default/", "default/default/"])
def test_default_namespace_is_not_part_of_a_name(run: Run, api: StubApi, prefix: str) -> None:
    api.answer(PATH, {"ID": "1"})
    result = run("intention", "create", "-deny", f"{prefix}*", f"{prefix}db")
    assert result.out == "Created: * => db (deny)\n"
    assert api.requests[0].body["DestinationName"] == "db"


def test_get_shows_the_metadata(run: Run, api: StubApi) -> None:
    api.answer(PATH, [STORED])
    assert "Meta[a-long-name]: shop\n" in run("intention", "get", "default/web", "db").out


def test_each_file_creates_an_intention(run: Run, api: StubApi, tmp_path: Path) -> None:
    bodies = [{"sourcename": name, "DestinationName": "db", "Action": "deny"} for name in "abc"]
    files = [tmp_path / name for name in "abc"]
    for file, body in zip(files, bodies, strict=True):
        file.write_text(json.dumps(body))
    api.answer(PATH, {"ID": "1"})
    result = run("intention", "create", "-file", *map(str, files))
    assert result.out.splitlines() == [f"Created: {name} => db (deny)" for name in "abc"]
    assert [request.body for request in api.requests] == bodies


@pytest.mark.parametrize(("flags", "text"), [((), "[]"), ((), "{"), (("-deny",), "{}")])
def test_invalid_file_or_conflicting_flag_creates_nothing(
    run: Run, api: StubApi, tmp_path: Path, flags: tuple[str, ...], text: str
) -> None:
    (good := tmp_path / "good").write_text(json.dumps(STORED))
    (bad := tmp_path / "bad").write_text(text)
    assert run("intention", "create", "-file", *flags, str(good), str(bad)).status == 1
    assert api.requests == []
