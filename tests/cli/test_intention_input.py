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


def test_consul_intention_without_an_id_is_shown_and_deleted(run: Run, api: StubApi) -> None:
    entry = {"SourceName": "web", "DestinationName": "db", "Action": "deny", "Precedence": 9}
    api.answer(PATH, [entry])
    api.answer(f"{PATH}/match", {"db": [entry]})
    api.answer(f"{PATH}/exact", True)
    assert run("intention", "list").out.split()[-4:] == ["web", "deny", "db", "9"]
    assert run("intention", "get", "web", "db").out.endswith("Action:       deny\n")
    assert run("intention", "match", "db").out == "web => db (deny)\n"
    assert run("intention", "delete", "web", "db").status == 0
    assert api.paths()[-1] == f"{PATH}/exact?destination=db&source=web"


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


def test_id_in_an_exported_intention_is_ignored(run: Run, api: StubApi, tmp_path: Path) -> None:
    body = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
    (tmp_path / "file").write_text(json.dumps(body | {"ID": "old"}))
    api.answer(PATH, {"ID": "new"})
    assert run("intention", "create", "-file", str(tmp_path / "file")).status == 0
    assert api.requests[-1].body == body
