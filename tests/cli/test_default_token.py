"""The token file that `init` advises applies only to a command that gets no other token."""

import pytest

from svcmesh.net.api_connection import resolve_api_connection

SOURCES = [
    "-token", "-token-file", "CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE", "SVCMESH_HTTP_TOKEN",
    "SVCMESH_HTTP_TOKEN_FILE",
]  # fmt: skip


@pytest.fixture(autouse=True)
def default_file(api, tmp_path, monkeypatch):
    api.answer("/v1/agent/reload", "")
    path = tmp_path / "management.token"
    path.write_text("management\n")
    monkeypatch.setenv("SVCMESH_DEFAULT_TOKEN_FILE", str(path))
    return path


def test_command_without_another_token_reads_the_default_file(run, api):
    assert run("reload").status == 0
    assert api.requests[0].headers["X-Consul-Token"] == "management"


@pytest.mark.parametrize("token", ["narrow", ""])
@pytest.mark.parametrize("source", SOURCES)
def test_any_other_token_wins_even_if_it_is_empty(run, api, tmp_path, monkeypatch, source, token):
    value = token
    if token and source.lower().endswith("file"):
        (tmp_path / "narrow").write_text(token)
        value = str(tmp_path / "narrow")
    if source.isupper():
        monkeypatch.setenv(source, value)
    run("reload", *([] if source.isupper() else [f"{source}={value}"]))
    assert api.requests[0].headers.get("X-Consul-Token", "") == token


def test_unreadable_default_file_is_an_error_only_if_it_is_needed(run, default_file):
    default_file.unlink()
    assert str(default_file) in run("reload").err
    assert run("reload", "-token=narrow").status == 0


def test_python_client_ignores_the_default_file():
    assert resolve_api_connection().token == ""
