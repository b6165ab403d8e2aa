"""Tests for `svcmesh kv`. Expected output was recorded from Consul 1.8.7."""

import base64
import json
from pathlib import Path

import pytest

from tests.cli.conftest import Run, StubApi


def entry(key: str, value: str, flags: int = 0) -> dict[str, object]:
    return {
        "LockIndex": 0, "Key": key, "Flags": flags, "CreateIndex": 24, "ModifyIndex": 25,
        "Value": base64.b64encode(value.encode()).decode() or None,
    }  # fmt: skip


DETAILS = (
    "CreateIndex      24\nFlags            42\nKey              a/b\nLockIndex        0\n"
    "ModifyIndex      25\nSession          -\nValue            v\n"
)


@pytest.mark.parametrize(
    ("args", "path", "out"),
    [
        (("a/b",), "/v1/kv/a/b", "v\n"),
        (("/a/b",), "/v1/kv/a/b", "v\n"),
        (("-base64", "a/b"), "/v1/kv/a/b", "dg==\n"),
        (("-detailed", "a/b"), "/v1/kv/a/b?exact=", DETAILS),
        (("-recurse", "-stale", "a/b"), "/v1/kv/a/b?exact=&recurse=&stale=", "a/b:v\n"),
    ],
)
def test_get(run: Run, api: StubApi, args: tuple[str, ...], path: str, out: str) -> None:
    api.answer("/v1/kv/a/b", [entry("a/b", "v", 42)])
    result = run("kv", "get", *args)
    assert (result.status, result.out, result.err) == (0, out, "")
    assert api.paths() == [path]


def test_detailed_output_separates_entries_and_does_not_pad_empty_values(
    run: Run, api: StubApi
) -> None:
    api.answer("/v1/kv/a", [entry("a/b", "v", 42), entry("a/c", "")])
    out = run("kv", "get", "-recurse", "-detailed", "a").out
    assert out.startswith(f"{DETAILS}\nCreateIndex")
    assert out.endswith("Session          -\nValue\n")


def test_keys_separator_defaults_to_a_slash(run: Run, api: StubApi) -> None:
    api.answer("/v1/kv/", ["a/", "b"])
    assert run("kv", "get", "-keys", "").out == "a/\nb\n"
    run("kv", "get", "-keys", "-separator=", "")
    paths = ["/v1/kv/?exact=&keys=&separator=%2F", "/v1/kv/?exact=&keys=&separator="]
    assert api.paths() == paths


def test_keys_with_recurse_lists_all_levels_without_values(run: Run, api: StubApi) -> None:
    api.answer("/v1/kv/a", ["a/b"])
    assert run("kv", "get", "-keys", "-recurse", "a").out == "a/b\n"
    assert api.paths() == ["/v1/kv/a?exact=&keys=&separator="]
    api.answer("/v1/kv/a", [entry("a/b", "v", 42)])
    out = run("kv", "get", "-keys", "-recurse", "-detailed", "a").out
    assert out == DETAILS.replace("Value            v", "")


def test_missing_key_fails_but_missing_prefix_succeeds(run: Run, api: StubApi) -> None:
    result = run("kv", "get", "a/none")
    assert (result.status, result.out, result.err) == (1, "", "Error! No key exists at: a/none\n")
    for option in ("-recurse", "-keys"):
        assert run("kv", "get", option, "none").status == 0
    assert run("kv", "export", "none/").out == "[]\n"


@pytest.mark.parametrize(
    ("args", "path", "text"),
    [
        (("k", "v"), "/v1/kv/k", "Data written to: k"),
        (("-flags=42", "k", "v"), "/v1/kv/k?flags=42", "Data written to: k"),
        (("-base64", "k", "dg=="), "/v1/kv/k", "Data written to: k"),
        (("-cas", "-modify-index=7", "k", "v"), "/v1/kv/k?cas=7", "Data written to: k"),
        (("-cas", "-modify-index=0", "k", "v"), "/v1/kv/k?cas=0", "Data written to: k"),
        (("-acquire", "-session=s", "k", "v"), "/v1/kv/k?acquire=s", "Lock acquired on: k"),
        (("-release", "-session=s", "k", "v"), "/v1/kv/k?release=s", "Lock released on: k"),
    ],
)
def test_put(run: Run, api: StubApi, args: tuple[str, ...], path: str, text: str) -> None:
    api.answer("/v1/kv/k", True)
    result = run("kv", "put", *args)
    assert (result.status, result.out, result.err) == (0, f"Success! {text}\n", "")
    (request,) = api.requests
    assert (request.method, request.path, request.body) == ("PUT", path, "v")


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("put", "-cas", "-modify-index=7", "k"), "Error! Did not write to k: CAS failed"),
        (("put", "-acquire", "-session=s", "k"), "Error! Did not acquire lock"),
        (("put", "-release", "-session=s", "k"), "Error! Did not release lock"),
        (
            ("delete", "-cas", "-modify-index=1", "k"),
            "Error! Did not delete key k: CAS failed",
        ),
    ],
)
def test_failed_conditional_write_exits_with_1(
    run: Run, api: StubApi, args: tuple[str, ...], text: str
) -> None:
    api.answer("/v1/kv/k", False)
    result = run("kv", *args)
    assert (result.status, result.out, result.err) == (1, "", f"{text}\n")


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("get",), "Error! Missing KEY argument"),
        (("get", "a", "b"), "Too many arguments (expected 1, got 2)"),
        (("put",), "Error! Missing KEY argument"),
        (("put", "a", "b", "c"), "Error! Too many arguments (expected 1 or 2, got 3)"),
        (("put", "-cas", "a", "x"), "Must specify -modify-index with -cas!"),
        (("delete", "-cas", "-modify-index=0", "a"), "Must specify -modify-index with -cas!"),
        (
            ("put", "-acquire", "a"),
            "Error! Missing -session (required with -acquire and -release)",
        ),
        (
            ("put", "/lead", "x"),
            "Error! Failed writing data: Invalid key. Key must not begin with a '/': /lead",
        ),
        (
            ("put", "a", "@no"),
            "Error! Failed to read file: open no: no such file or directory",
        ),
        (("delete",), "Error! Missing KEY argument"),
        (("delete", "-cas", "a"), "Must specify -modify-index with -cas!"),
        (("delete", "-cas", "-recurse", "a"), "Must specify -modify-index with -cas!"),
        # Consul treats a missing argument as the empty prefix and deletes everything.
        (("delete", "-recurse", ""), 'Error! KEY must not be empty. To delete all keys, pass "/"'),
        (("delete", "-recurse"), "Error! Missing KEY argument"),
        (
            ("delete", "-cas", "-recurse", "-modify-index=3", "a"),
            "Cannot specify both -cas and -recurse!",
        ),
        (("delete", "-modify-index=3", "a"), "Cannot specify -modify-index without -cas!"),
        (("import",), "Error! Missing DATA argument"),
        (("import", ""), "Error! Empty DATA argument"),
    ],
)
def test_invalid_arguments_are_rejected_before_any_request(
    run: Run, api: StubApi, args: tuple[str, ...], text: str
) -> None:
    result = run("kv", *args)
    assert (result.status, result.out, result.err) == (1, "", f"{text}\n")
    assert api.requests == []


@pytest.mark.parametrize(
    ("args", "path", "text"),
    [
        (("a/b",), "/v1/kv/a/b", "Deleted key: a/b"),
        (("-recurse", "/"), "/v1/kv/?recurse=", "Deleted keys with prefix: "),
        (("-recurse", "a/"), "/v1/kv/a/?recurse=", "Deleted keys with prefix: a/"),
        (("-cas", "-modify-index=3", "a"), "/v1/kv/a?cas=3", "Deleted key: a"),
    ],
)
def test_delete(run: Run, api: StubApi, args: tuple[str, ...], path: str, text: str) -> None:
    api.answer(path.partition("?")[0], True)
    result = run("kv", "delete", *args)
    assert (result.status, result.out, result.err) == (0, f"Success! {text}\n", "")
    assert [(r.method, r.path) for r in api.requests][1:] == [("DELETE", path)]


def test_deleting_a_prefix_without_recurse_says_that_nothing_was_deleted(
    run: Run, api: StubApi
) -> None:
    api.answer("/v1/kv/a", "", status=404)
    api.then("/v1/kv/a", True)
    api.answer("/v1/kv/a/", ["a/b"])
    result = run("kv", "delete", "a")
    assert result.status == 0
    assert result.err.startswith("Nothing was deleted")
    assert "-recurse a/" in result.err


def test_export_and_import_round_trip(run: Run, api: StubApi, tmp_path: Path) -> None:
    api.answer("/v1/kv/a", [entry("a/b", "v", 42), entry("a/c", "")])
    exported = run("kv", "export", "a").out
    assert exported.startswith('[\n\t{\n\t\t"key": "a/b",\n\t\t"flags": 42,\n')
    assert [row["value"] for row in json.loads(exported)] == ["dg==", ""]
    file = tmp_path / "keys.json"
    file.write_text(exported)
    for key in ("b", "c"):
        api.answer(f"/v1/kv/a/{key}", True)
    assert run("kv", "import", f"@{file}").out == "Imported: a/b\nImported: a/c\n"
    assert [(r.path, r.body) for r in api.requests[1:]] == [
        ("/v1/kv/a/b?flags=42", "v"),
        ("/v1/kv/a/c", None),
    ]


def test_non_utf8_keys_round_trip(run: Run, api: StubApi) -> None:
    api.answer("/v1/kv/", [entry("caf\udce9", "v"), entry("café", "")])
    exported = run("kv", "export").out
    assert '"key": "caf\\udce9"' in exported
    for path in ("/v1/kv/caf%E9", "/v1/kv/caf%C3%A9"):
        api.answer(path, True)
    assert run("kv", "import", exported).status == run("kv", "put", "caf\udce9", "x").status == 0
    assert api.paths()[1:] == ["/v1/kv/caf%E9", "/v1/kv/caf%C3%A9", "/v1/kv/caf%E9"]


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ('[{"Key": "a", "FLAGS": 3, "Value": "MQ==", "more": 1}]', "/v1/kv/a?flags=3"),
        ('[{"key": "a", "flags": null, "value": null}]', "/v1/kv/a"),
        ("null", None),
    ],
)
def test_import_decodes_json_like_go(run: Run, api: StubApi, text: str, path: str | None) -> None:
    api.answer("/v1/kv/a", True)
    assert run("kv", "import", text).status == 0
    assert api.paths() == ([path] if path else [])


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('[{"key": 1}]', "entry 1.key: expected string, got number"),
        (
            '[{"key": "a", "flags": "1"}]',
            'entry 1 (key "a").flags: expected int',
        ),
        ('{"key": "a"}', "cannot unmarshal object into a list"),
        ("[1]", "entry 1: expected object"),
    ],
)
def test_import_with_wrong_types_writes_nothing(
    run: Run, api: StubApi, text: str, why: str
) -> None:
    result = run("kv", "import", text)
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith("Cannot unmarshal data: ")
    assert why in result.err
    assert api.requests == []


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("delete", "a"), "Error deleting key a: "),
        (("delete", "-recurse", "a"), "Error! Did not delete prefix a: "),
        (("delete", "-cas", "-modify-index=1", "a"), "Error! Did not delete key a: "),
        (("export", "a"), "Error querying Consul agent: "),
    ],
)
def test_error_names_the_operation_when_the_agent_is_down(
    run: Run, args: tuple[str, ...], text: str
) -> None:
    command, *rest = args
    result = run("kv", command, "-http-addr=127.0.0.1:1", *rest)
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(text)
    assert "connection refused" in result.err


def test_get_prints_json(run: Run, api: StubApi) -> None:
    def printed(*args: str) -> object:
        return json.loads(run("kv", "get", "-format=json", *args).out)

    found = {"Key": "a", "Value": "/w==", "Flags": 3}
    api.answer("/v1/kv/a", [found])
    assert printed("a") == found
    assert printed("-recurse", "a") == [found]
    api.answer("/v1/kv/a", ["a"])
    assert printed("-keys", "a") == ["a"]
    assert printed("-recurse", "none") == printed("-keys", "none") == []
    assert run("kv", "get", "-format=json", "none").status == 1


def test_import_keeps_the_leading_slash_of_an_exported_key(run: Run, api: StubApi) -> None:
    api.answer("/v1/kv/%2Flead", True)
    assert run("kv", "import", '[{"key": "/lead", "value": ""}]').out == "Imported: /lead\n"
    assert api.paths() == ["/v1/kv/%2Flead"]


def test_import_with_an_invalid_value_writes_nothing(run: Run, api: StubApi) -> None:
    result = run("kv", "import", '[{"key": "a", "value": "eA=="}, {"key": "b", "value": "!"}]')
    assert result.err.startswith("Error base 64 decoding value for key b")
    assert api.requests == []


@pytest.mark.parametrize("flags", [(), ("-cas",)])
def test_put_warns_of_an_index_that_it_does_not_compare(
    run: Run, api: StubApi, flags: tuple[str, ...]
) -> None:
    api.answer("/v1/kv/a", True)
    assert ("no effect" in run("kv", "put", "-modify-index=3", *flags, "a").err) == (not flags)


@pytest.mark.parametrize(
    ("fields", "is_accepted"),
    [
        ({"val": "NDA="}, False),
        ({}, True),
        ({"value": None, "comment": "x"}, True),
        ({"Value": "NDA=", "ModifyIndex": 7}, True),
        ({"flags": 1, "namespace": "", "Partition": ""}, True),
    ],
)
def test_import_rejects_an_unknown_field_only_in_place_of_the_value(
    run: Run, api: StubApi, fields: dict[str, object], is_accepted: bool
) -> None:
    api.otherwise = (200, True, 0)
    result = run("kv", "import", json.dumps([{"key": "a", "value": ""}, {"key": "b", **fields}]))
    assert (result.status, len(api.requests)) == ((0, 2) if is_accepted else (1, 0))
    assert ('(key "b"): expected the field "value", got "val"' in result.err) is not is_accepted


def test_import_of_a_file_name_suggests_the_at_sign(run: Run, api: StubApi, tmp_path: Path) -> None:
    file = tmp_path / "keys.json"
    assert "@" not in run("kv", "import", str(file)).err
    file.write_text('[{"key": "a"}]')
    assert f"pass @{file}" in run("kv", "import", str(file)).err
    assert api.requests == []
