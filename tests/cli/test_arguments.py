"""Tests for flags after positional arguments, and for stray arguments."""

import ast
import inspect
import shlex
import textwrap

import pytest

from cli.reference import walk
from cli.root import ROOT
from tests.cli.conftest import Run, StubApi

COMMANDS = dict(walk(ROOT, ""))


def parsed(name: str, line: str) -> dict[str, object]:
    return COMMANDS[f" {name}"].make_context(name, shlex.split(line)).params


@pytest.mark.parametrize(
    ("name", "line", "same_as"),
    [
        ("why", "web -format=json", "-format=json web"),
        ("why", "-node web --format json", "-node -format=json web"),
        ("routing set", "web -prefer=zone", "-prefer=zone web"),
        ("resolve", "web -format=json SRV", "-format=json web SRV"),
        ("join", "10.0.0.1 -wan", "-wan 10.0.0.1"),
        ("kv get", "app/ -recurse", "-recurse app/"),
        ("kv put", "key value -flags=3", "-flags=3 key value"),
        ("kv put", "key -flags=3 value", "-flags=3 key value"),
        ("kv put", "key -5 -flags=3", "-flags=3 key -5"),
        ("kv put", "key - -base64", "-base64 key -"),
        ("kv put", "key -flags=3 -- -cas", "-flags=3 -- key -cas"),
        ("intention create", "web api -deny", "-deny web api"),
        ("services register", "a.hcl -token x b.hcl", "-token=x a.hcl b.hcl"),
        ("lock", "jobs -n=2 backup -verbose", "-n=2 -- jobs backup -verbose"),
        ("lock", "jobs -- backup -verbose", "-- jobs backup -verbose"),
    ],
)
def test_flag_can_follow_an_argument(name: str, line: str, same_as: str) -> None:
    assert parsed(name, line) == parsed(name, same_as)


@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("kv put", "key -flags=3"),
        ("kv put", "key -help"),
        ("kv put", "key --"),
        ("acl set-agent-token", "agent -token=x"),
        ("intention create", "web -deny"),
        ("find", "curl -values -limit 3"),
        ("services register", "a.hcl -b.hcl"),
        ("lock", "jobs backup -verbose -n 2 -- -help"),
        ("watch", "./handler -type=key"),
        ("snapshot agent", "upload -token=x"),
        ("connect envoy", "x -bootstrap"),
    ],
)
def test_words_that_consul_accepts_as_arguments_stay_arguments(name: str, line: str) -> None:
    assert parsed(name, line)["args"] == tuple(line.split())


def test_flags_after_a_child_command_belong_to_it() -> None:
    params = parsed("connect cert", "-service=web -dir=. reload -once")
    assert (params["args"], params["once"]) == (("reload", "-once"), False)


def test_value_that_looks_like_a_flag_is_stored_with_a_warning(run: Run, api: StubApi) -> None:
    api.answer("/v1/kv/key", True)
    result = run("kv", "put", "key", "-token=secret")
    assert (result.status, api.requests[0].body) == (0, "-token=secret")
    assert result.err.startswith("Warning: -token is treated as an argument.")
    assert "secret" not in result.err
    assert run("kv", "put", "--", "key", "-token=secret").err == ""


def test_help_flag_can_follow_an_argument(run: Run) -> None:
    assert run("why", "web", "-help") == run("why", "-help")


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("members --json", "not defined: -json. Did you mean -format=json?"),
        ("why web --json", "(-json is not a flag of this command. Did you mean -format=json?)"),
        ("kv get a -recurs", "(-recurs is not a flag of this command. Did you mean -recurse?)"),
        ("watch ./handler -type=key", "(-type was treated as an argument: put flags before the"),
    ],
)
def test_misspelled_or_misplaced_flag_gets_a_hint(run: Run, line: str, says: str) -> None:
    result = run(*line.split())
    assert result.status == 1
    assert says in result.err


@pytest.mark.parametrize(
    "line",
    [
        "maint -enable web",
        "maint -disable web",
        "maint web -enable",
        "maint -enable -reason disk swap",
        "leave app-1",
        "reload app-1",
        "keyring -remove=key dc2",
        "operator raft transfer-leader server-2",
        "operator raft remove-peer -id=a b",
        "operator raft recover server-2",
        "operator autopilot set-config -min-quorum=3 max-trailing-logs=9",
    ],
)
def test_command_that_changes_state_rejects_a_stray_argument(
    run: Run, api: StubApi, line: str
) -> None:
    result = run(*line.split())
    assert (result.status, result.out, api.requests) == (1, "", [])


def test_maint_names_the_flag_that_selects_a_service(run: Run) -> None:
    assert '"web". Select a service with -service=ID' in run("maint", "-enable", "web").err


@pytest.mark.parametrize(
    "line",
    [
        "info",
        "keyring -list",
        "members",
        "monitor",
        "operator autopilot get-config",
        "operator autopilot state",
        "operator raft list-peers",
        "version",
    ],
)
def test_command_that_only_reads_warns_of_a_stray_argument(run: Run, line: str) -> None:
    plain, result = run(*line.split()), run(*line.split(), "extra", "-token=secret")
    warning = 'Warning: ignoring the unexpected argument "extra" and everything after it\n'
    assert (result.status, result.out, result.err) == (plain.status, plain.out, warning + plain.err)


def test_no_command_accepts_arguments_without_reading_them() -> None:
    def reads_args(callback) -> bool:
        tree = ast.parse(textwrap.dedent(inspect.getsource(callback)))
        return any(isinstance(node, ast.Name) and node.id == "args" for node in ast.walk(tree))

    assert [
        name
        for name, command in COMMANDS.items()
        if "args" in inspect.signature(command.callback).parameters
        and not reads_args(command.callback)
    ] == []
