"""Tests for command dispatch, Go-style flags, help, output and import time."""

import base64
import json
import os
import pty
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from cli.flag_type import HTTP_OPTIONS, Flag
from cli.groups import LazyGroup
from cli.root import ROOT
from svcmesh import __version__
from svcmesh.revision import revision as found_revision
from tests.cli.conftest import Run, StubApi

NO_SUCH_AGENT = "-http-addr=127.0.0.1:1"
NO_UTF8 = "\udcff"
LONG_RUNNING = {
    ("agent",),
    ("init",),
    ("simulate",),
    ("template",),
    ("snapshot", "agent"),
    ("migrate", "store"),
}
"""Commands that run indefinitely or for a long time, or that would set up this host."""
SLOW_TO_IMPORT = (
    "asyncio", "aiohttp", "cryptography", "dnslib", "dnsserver", "gossip", "msgpack", "orjson",
    "svcmesh.catalog", "svcmesh.config", "email", "shutil", "ssl", "tempfile",
)  # fmt: skip


@pytest.mark.parametrize("args", [(), ("help",)])
def test_without_a_command_usage_goes_to_stderr_and_the_status_is_127(
    run: Run, args: tuple[str, ...]
) -> None:
    result = run(*args)
    assert (result.status, result.out) == (127, "")
    assert result.err.startswith("Usage: svcmesh [--version] [--help] <command> [<args>]")
    assert re.search(r"^ {4}members +List the members", result.err, re.MULTILINE)


@pytest.mark.parametrize(
    ("command", "says"),
    [
        ("exec uptime", "svcmesh event -name=NAME"),
    ],
)
def test_unsupported_consul_command_suggests_an_alternative(
    run: Run, command: str, says: str
) -> None:
    result = run(*command.split())
    assert (result.status, result.out) == (1, "")
    assert says in result.err


@pytest.mark.parametrize("flag", ["-h", "-help", "--help"])
@pytest.mark.parametrize("command", [(), ("members",), ("catalog",), ("catalog", "nodes")])
def test_help_goes_to_stdout_and_exits_with_0(
    run: Run, command: tuple[str, ...], flag: str
) -> None:
    result = run(*command, flag)
    assert (result.status, result.err) == (0, "")
    assert result.out.startswith(" ".join(["Usage: svcmesh", *command]))


def test_agent_help_lists_setting_flags(run: Run) -> None:
    out = run("agent", "-help").out
    for flag in ("-retry-join=<value>", "-server\n", "-http-port=<int>", "-config-dir=<path>"):
        assert f"  {flag}" in out
    assert "Port of the HTTP API. -1 disables it. Default: 8500" in " ".join(out.split())


@pytest.mark.parametrize("args", [("catalog",), ("services",)])
def test_a_group_without_a_subcommand_is_an_error(run: Run, args: tuple[str, ...]) -> None:
    result = run(*args)
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(f"Usage: svcmesh {args[0]} <subcommand> [options] [args]")


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("-bogus",), "flag provided but not defined: -bogus"),
        (("--bogus=1",), "flag provided but not defined: -bogus"),
        (("-status",), "flag needs an argument: -status"),
        (("-detailed=x",), 'invalid boolean value "x" for -detailed: parse error'),
    ],
)
def test_invalid_flag_is_reported_with_the_usage(
    run: Run, args: tuple[str, ...], text: str
) -> None:
    result = run("members", *args)
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(f"{text}\n")
    assert "Usage: svcmesh members [options]" in result.err


def test_invalid_integer_is_reported(run: Run) -> None:
    result = run("services", "register", "-name=x", "-port=abc")
    text = 'invalid value "abc" for flag -port: parse error, expected an integer\n'
    assert result.err.startswith(text)


@pytest.mark.parametrize(
    ("args", "says"),
    [
        (("member",), "svcmesh has no command member. Did you mean members?\n"),
        (("kv", "gte"), "svcmesh kv has no command gte. Did you mean get?\n"),
        (("members", "-staus=x"), "not defined: -staus. Did you mean -status?\n"),
    ],
)
def test_misspelled_name_gets_a_suggestion(run: Run, args: tuple[str, ...], says: str) -> None:
    assert says in run(*args).err


@pytest.mark.parametrize(
    ("args", "path"),
    [
        (("-wan",), "/v1/agent/members?segment=_all&wan=1"),
        (("--wan=true",), "/v1/agent/members?segment=_all&wan=1"),
        (("-wan=false",), "/v1/agent/members?segment=_all"),
        (("-wan", "-wan=0"), "/v1/agent/members?segment=_all"),
        (("-segment", "x"), "/v1/agent/members?segment=x"),
        (("--segment=a=b",), "/v1/agent/members?segment=a%3Db"),
        (("-segment", "-wan"), "/v1/agent/members?segment=-wan"),
        (("extra", "-wan"), "/v1/agent/members?segment=_all"),
        (("--", "-wan"), "/v1/agent/members?segment=_all"),
    ],
)
def test_flags_are_parsed_like_go(run: Run, api: StubApi, args: tuple[str, ...], path: str) -> None:
    api.answer("/v1/agent/members", [])
    run("members", *args)
    assert [request.path for request in api.requests] == [path]


@pytest.mark.parametrize("args", [("version",), ("-v",), ("--version",), ("version", "x")])
def test_the_version_and_the_protocol_are_printed(run: Run, args: tuple[str, ...]) -> None:
    result = run(*args)
    first, *revision, last = result.out.splitlines()
    assert (result.status, first) == (0, f"svcmesh v{__version__}")
    assert revision in ([], [f"Revision {found_revision()}"])
    assert last.startswith("Protocol 2 spoken by default, understands 2 to 3")


def test_keygen_prints_32_random_bytes_in_base64(run: Run) -> None:
    keys = {run("keygen").out.strip(), run("keygen", "extra").out.strip()}
    assert len(keys) == 2
    assert {len(base64.b64decode(key, validate=True)) for key in keys} == {32}


@pytest.mark.parametrize(
    "args",
    [
        ["members", NO_SUCH_AGENT],
        ["catalog", "services", NO_SUCH_AGENT],
        ["kv", "put", NO_SUCH_AGENT, "key", "value"],
        ["services", "register", NO_SUCH_AGENT, "-name=web"],
        ["info", NO_SUCH_AGENT],
        ["version"],
        ["keygen"],
    ],
)
def test_simple_commands_avoid_slow_imports(args: list[str]) -> None:
    check = (
        "import sys; from cli.main import main; main(sys.argv[2:]);"
        "slow = sorted(set(sys.argv[1].split()) & set(sys.modules));"
        "print(len(sys.modules), *slow, file=sys.stderr)"
    )
    found = subprocess.run(
        [sys.executable, "-c", check, " ".join(SLOW_TO_IMPORT), *args],
        capture_output=True,
        text=True,
        check=True,
        cwd=Path(__file__).parents[2],
    )
    modules, *slow = found.stderr.splitlines()[-1].split()
    assert slow == []
    assert int(modules) < 220  # mostly the standard library


@pytest.mark.parametrize(
    ("redirected", "says"),
    [
        ("agent -help | true", ""),
        ("version >&-", ""),
        ("kv import - <&-", "standard input is closed\n"),
        ("version >/dev/full", "Error: [Errno 28] No space left on device\n"),
    ],
)
def test_closed_or_full_standard_streams_cause_no_traceback(redirected: str, says: str) -> None:
    ended = subprocess.run(
        f"{shlex.quote(sys.executable)} -m svcmesh_cli {redirected}",
        shell=True,
        capture_output=True,
        text=True,
        check=False,
        cwd=Path(__file__).parents[2],
    )
    assert ended.stderr == says


def _lines(group: LazyGroup, *path: str) -> Iterator[list[str]]:
    """Yield a command line for each command's argument and flags, with a non-UTF-8 value."""
    for name in group.entries:
        found = group.get_command(click.Context(group), name)
        if isinstance(found, LazyGroup):
            yield from _lines(found, *path, name)
        elif found is not None and (*path, name) not in LONG_RUNNING:
            needed = [f"-{one.name}=x" for one in found.params if one.required]
            yield [*path, name, *needed, NO_UTF8]
            for one in found.params:
                # The HTTP flags are shared, so test them on one command only.
                if isinstance(one, Flag) and (name == "info" or one.section != HTTP_OPTIONS):
                    line = [*path, name, *needed, f"-{one.names[0]}={NO_UTF8}"]
                    yield from (line, [*line, "x"])


@pytest.mark.slow
@pytest.mark.parametrize("long", [NO_UTF8, 300 * "x"])
def test_no_command_crashes_on_non_utf8_or_overlong_arguments(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, long: str
) -> None:
    monkeypatch.chdir(tmp_path)
    for line in _lines(ROOT):
        result = run(*(word.replace(NO_UTF8, long) for word in line))
        assert result.status in (0, 1, 2), line


def test_package_runs_as_a_module_from_any_directory(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "svcmesh", "keygen"]
    done = subprocess.run(command, capture_output=True, text=True, check=True, cwd=tmp_path)
    assert len(base64.b64decode(done.stdout)) == 32


def test_help_refers_to_existing_manual_pages(run: Run) -> None:
    page = re.search(r" (/.+/configuration\.md)", " ".join(run("agent", "-help").out.split()))
    assert page is not None
    assert Path(page[1]).exists()


def test_version_json_format(run: Run) -> None:
    assert json.loads(run("version", "-format=json").out) == {
        "Version": __version__,
        "Revision": found_revision(),
        "Prerelease": "",
        "RPC": {"Default": 2, "Min": 2, "Max": 3},
    }
    result = run("version", "-format=foo")
    assert (result.status, result.err) == (1, "Unknown format: foo\n")


ESCAPE_TEXT = "evil\x1b[2J\x9b31m"


def doctor_report(text: str) -> dict[str, object]:
    """Return a doctor report with `text` in every field that other nodes control."""
    cause = {"Node": text, "Text": text, "Count": 1}
    about = {"Subject": "service", "Name": text, "Severity": "outage", "Text": text, "Since": None}
    more = {"Causes": [cause], "CauseCount": 1, "Advice": text, "About": {text: text}}
    sick = {"Node": text, "Address": "", "UdpRttMs": None, "TcpRttMs": None, "DatagramBytes": 0}
    return {
        "Summary": text, "Node": "n1", "LoopLagMs": 0, "ClockDriftMs": 0, "HealthScore": 0,
        "Encryption": "plain text", "Problems": [text], "Details": [{**about, **more}],
        "Members": [{**sick, "Encryption": "", "Problems": [text], "Tested": True}],
        "Healthy": True, "ProblemCount": 1, "HasServers": True, "HiddenMembers": 0,
    }  # fmt: skip


@pytest.mark.parametrize("is_terminal", [False, True])
def test_control_characters_are_replaced_on_terminals_and_in_pipes(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, is_terminal: bool
) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    monkeypatch.setenv("TERM", "dumb")
    api.answer("/v1/catalog/services", {ESCAPE_TEXT: []})
    api.answer("/v1/agent/doctor", doctor_report(ESCAPE_TEXT))
    for args in (("catalog", "services"), ("doctor",), ("kv", "get", ESCAPE_TEXT)):
        result = run(*args)
        assert "evil?[2J?31m" in result.out + result.err
        assert not {"\x1b", "\x9b"} & {*result.out, *result.err}


@pytest.mark.parametrize(
    "line",
    [
        "catalog services",
        "catalog services -tags",
        "services deregister -filter=x",
        "services deregister -filter=x -dry-run",
        "maint",
    ],
)
def test_line_break_in_a_name_does_not_start_a_line(run: Run, api: StubApi, line: str) -> None:
    name = "web\nforged"
    api.answer("/v1/catalog/services", {name: [name]})
    api.answer("/v1/agent/services", {name: {"ID": name, "Service": name}})
    api.answer("/v1/agent/service/deregister/web%0Aforged", "")
    api.answer("/v1/agent/self", {"Config": {"Datacenter": "dc1"}})
    check = {"ServiceID": name, "Notes": name}
    api.answer("/v1/agent/checks", {f"_service_maintenance:{name}": check})
    result = run(*line.split())
    assert "web?forged" in result.out, result
    assert name not in result.out


def test_json_and_raw_values_are_printed_unchanged(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/services", {ESCAPE_TEXT: []})
    assert json.loads(run("catalog", "services", "-format=json").out) == {ESCAPE_TEXT: []}
    value = ESCAPE_TEXT.encode() + b"\r\n\xff\0"
    entry = {"Key": "a", "Value": base64.b64encode(value).decode(), "Flags": 0}
    api.answer("/v1/kv/a", [entry])
    assert run("kv", "get", "a").out.encode(errors="surrogateescape") == value + b"\n"


def test_line_breaks_and_unicode_spaces_are_preserved(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/doctor", doctor_report("a\r\nb\xa0: c"))
    assert run("doctor").out.startswith("a\nb\xa0: c.\n")


def test_tables_are_colored_on_a_terminal_and_plain_in_a_pipe(api: StubApi) -> None:
    member = {"Name": "n1", "Addr": "::1", "Port": 8301, "Status": 1, "Tags": {"role": "node"}}
    api.answer("/v1/agent/members", [member])
    command = [sys.executable, "-m", "svcmesh_cli", "members", f"-http-addr={api.address}"]
    checkout = Path(__file__).parents[2]
    piped = subprocess.run(command, capture_output=True, check=True, cwd=checkout)
    assert b"\x1b" not in piped.stdout
    primary, secondary = pty.openpty()
    environment = {**os.environ, "TERM": "xterm-256color", "COLUMNS": "120"}
    environment.pop("NO_COLOR", None)
    subprocess.run(command, stdout=secondary, check=True, cwd=checkout, env=environment)
    shown = os.read(primary, 65536)
    os.close(primary)
    os.close(secondary)
    assert b"\x1b[32malive" in shown
    assert b"[::1]:8301" in shown


def test_help_command_shows_the_help_of_a_subcommand(run: Run) -> None:
    assert run("help", "kv", "put") == run("kv", "put", "-help")
