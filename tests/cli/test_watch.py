"""Tests for `svcmesh watch`. Messages and result formats were recorded from Consul 1.8.7."""

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.conftest import Run, StubApi
from tests.interop.processes import wait_until
from tests.support.jobs import CleanupJob, Worker
from tests.support.pipes import LivenessPipe

NODES = "/v1/catalog/nodes"


@pytest.fixture(autouse=True)
def agent(api: StubApi, monkeypatch: pytest.MonkeyPatch) -> None:
    api.answer("/v1/agent/self", {"Config": {"NodeName": "n1"}})
    monkeypatch.setenv("SHELL", "/bin/sh")
    # An unreadable directory in PATH would change the error message.
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    # Stop the command from replacing pytest's signal handlers.
    monkeypatch.setattr(signal, "signal", lambda *_: None)


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("-type=bogus",), "Unsupported watch type: bogus"),
        (("-type=connect_leaf",), "Type connect_leaf is not supported in the CLI tool"),
        (("-type=service",), "Must specify a single service to watch"),
        (("-type=key",), "Must specify a single key to watch"),
        (("-type=keyprefix",), "Must specify a single prefix to watch"),
        (("-type=services", "-service=web"), "Invalid parameters: [service]"),
        (("-type=nodes", "-tag=x", "-state=y"), "Invalid parameters: [state tag]"),
        (("-type=checks", "-service=a", "-state=b"), "Cannot specify service and state"),
        (
            ("-type=service", "-service=web", "-passingonly=bogus"),
            'Failed to parse passingonly flag: strconv.ParseBool: parsing "bogus": invalid syntax',
        ),
    ],
)
def test_parameters_that_do_not_fit_the_type_are_rejected(
    run: Run, api: StubApi, args: tuple[str, ...], text: str
) -> None:
    result = run("watch", *args)
    assert (result.status, result.out, result.err) == (1, "", f"{text}\n")
    assert api.requests == []


def test_missing_type_prints_the_usage(run: Run) -> None:
    result = run("watch")
    assert result.status == 1
    assert result.err.startswith("Watch type must be specified\n\nUsage: svcmesh watch")


def test_watch_fails_without_an_agent(run: Run) -> None:
    result = run("watch", "-type=nodes", "-http-addr=127.0.0.1:1")
    assert result.status == 1
    assert result.err.startswith('Error querying Consul agent: Get "http://127.0.0.1:1/v1/agent/')


def test_watch_needs_no_agent_read_permission(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/self", "lacks permission 'agent:read'", status=403)
    api.answer("/v1/catalog/services", {"web": []})
    api.answer("/v1/kv/none", "", status=404)
    assert json.loads(run("watch", "-type=services").out) == {"web": []}
    assert run("watch", "-type=key", "-key=none").out == "null\n"


def test_watch_fails_if_the_token_may_read_neither_the_agent_nor_the_key(
    run: Run, api: StubApi
) -> None:
    api.answer("/v1/agent/self", "lacks permission 'agent:read'", status=403)
    api.answer("/v1/kv/k", "lacks permission 'key:read'", status=403)
    result = run("watch", "-type=key", "-key=k")
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith("Error querying Consul agent: Unexpected response code: 403")
    assert "key:read" in result.err


@pytest.mark.parametrize(
    ("args", "path"),
    [
        (("-type=nodes", "-datacenter=dc2", "-stale"), f"{NODES}?dc=dc2&stale="),
        (("-type=services",), "/v1/catalog/services"),
        (("-type=checks",), "/v1/health/state/any"),
        (("-type=checks", "-state=critical"), "/v1/health/state/critical"),
        (("-type=checks", "-service=a b"), "/v1/health/checks/a%20b"),
        (
            ("-type=service", "-service=web", "-tag=a", "-tag=b", "-passingonly=true"),
            "/v1/health/service/web?passing=1&tag=a&tag=b",
        ),
        (("-type=service", "-service=web", "-passingonly=false"), "/v1/health/service/web"),
        (("-type=event", "-name=deploy"), "/v1/event/list?name=deploy"),
        (("-type=keyprefix", "-prefix=w/"), "/v1/kv/w/?recurse="),
    ],
)
def test_each_type_queries_its_endpoint(
    run: Run, api: StubApi, args: tuple[str, ...], path: str
) -> None:
    api.answer(path.partition("?")[0], [])
    result = run("watch", *args)
    assert (result.status, result.out, result.err) == (0, "[]\n", "")
    assert api.paths()[1:] == [path]


def test_without_a_child_the_result_is_printed_once_with_four_spaces(
    run: Run, api: StubApi
) -> None:
    api.answer("/v1/catalog/services", {"consul": []})
    assert run("watch", "-type=services").out == '{\n    "consul": []\n}\n'


def test_missing_key_prints_null(run: Run, api: StubApi) -> None:
    api.answer("/v1/kv/none", "", status=404)
    assert run("watch", "-type=key", "-key=none").out == "null\n"


def test_checks_get_the_fields_that_the_api_omits(run: Run, api: StubApi) -> None:
    api.answer("/v1/health/state/any", [{"CheckID": "serfHealth", "Definition": {}}])
    definition = json.loads(run("watch", "-type=checks").out)[0]["Definition"]
    assert definition == {
        "Interval": "0s", "Timeout": "0s", "DeregisterCriticalServiceAfter": "0s", "HTTP": "",
        "Header": None, "Method": "", "Body": "", "TLSSkipVerify": False, "TCP": "",
    }  # fmt: skip


def test_service_fields_are_in_consul_cli_order(run: Run, api: StubApi) -> None:
    service = {"ID": "w", "Service": "web", "Tags": [], "Address": "", "Meta": {}, "Port": 80,
               "Weights": {}, "Proxy": {}, "Connect": {}, "CreateIndex": 1}  # fmt: skip
    api.answer("/v1/health/service/web", [{"Node": {}, "Service": service, "Checks": []}])
    found = json.loads(run("watch", "-type=service", "-service=web").out)[0]
    assert list(found["Service"]) == [
        "ID", "Service", "Tags", "Meta", "Port", "Address", "Weights", "CreateIndex", "Proxy",
        "Connect",
    ]  # fmt: skip
    assert found["Service"] == service


def test_a_child_gets_every_new_result_as_one_line_and_its_index(
    run: Run, api: StubApi, tmp_path: Path
) -> None:
    api.then(NODES, [{"Node": "n1"}], index=5)
    api.then(NODES, [{"Node": "n1"}], index=5)  # the blocking query timed out
    api.then(NODES, [{"Node": "n1"}], index=6)  # a new index with the same nodes
    api.then(NODES, [{"Node": "n1"}, {"Node": "n2"}], index=7)
    seen = tmp_path / "seen"
    child = f'read line; echo "$CONSUL_INDEX $line" >>"{seen}"; test $CONSUL_INDEX -lt 7'
    result = run("watch", "-type=nodes", child)
    assert (result.status, result.err) == (1, "Error executing handler: exit status 1\n")
    assert seen.read_text() == '5 [{"Node":"n1"}]\n7 [{"Node":"n1"},{"Node":"n2"}]\n'
    assert api.paths()[1:] == [
        NODES,
        f"{NODES}?index=5&wait=300s",
        f"{NODES}?index=5&wait=300s",
        f"{NODES}?index=6&wait=300s",
    ]


def test_decreasing_index_restarts_the_query(run: Run, api: StubApi) -> None:
    for name, index in (("n1", 50), ("n2", 3), ("n3", 4)):
        api.then(NODES, [{"Node": name}], index=index)
    run("watch", "-type=nodes", "test $CONSUL_INDEX != 4")
    assert api.paths()[1:] == [NODES, f"{NODES}?index=50&wait=300s", NODES]


def test_a_child_gets_new_events_only(run: Run, api: StubApi, tmp_path: Path) -> None:
    indexes = (3, 12, 5, 7)  # unordered, because they are derived from the event IDs
    events = [{"ID": f"00000000-0000-{index:04x}-0000-000000000000"} for index in indexes]
    for count, index in enumerate(indexes, start=1):
        api.then("/v1/event/list", events[:count], index=index)
    seen = tmp_path / "seen"
    run("watch", "-type=event", f"cat >>'{seen}'; test $CONSUL_INDEX != 7")
    lines = [json.loads(line) for line in seen.read_text().splitlines()]
    assert lines == [[event] for event in events]


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("kill -9 $$",), "Error executing handler: signal: killed"),
        (
            ("-shell=false", "no such program"),
            'Error starting handler: exec: "no such program": executable file not found in $PATH',
        ),
        (("-shell=false", "false"), "Error executing handler: exit status 1"),
    ],
)
def test_failed_child_stops_the_watch(
    run: Run, api: StubApi, args: tuple[str, ...], text: str
) -> None:
    api.answer(NODES, [], index=5)
    result = run("watch", "-type=nodes", *args)
    assert (result.status, result.err) == (1, f"{text}\n")


def test_failed_query_is_logged_and_retried_with_backoff(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses: list[float] = []
    monkeypatch.setattr("cli.commands.watch.time.sleep", pauses.append)
    for _ in range(3):
        api.then(NODES, "No path to datacenter", status=500)
    api.then(NODES, [])
    result = run("watch", "-type=nodes")
    assert (result.status, result.out, pauses) == (0, "[]\n", [5.0, 20.0, 45.0])
    first = result.err.splitlines()[0]
    assert first[23:] == (
        'Z [ERROR] watch.watch: Watch errored: type=nodes error="Unexpected response code: 500 '
        '(No path to datacenter)" retry=5s'
    )


def test_unsupported_endpoint_is_not_retried(run: Run, api: StubApi) -> None:
    api.answer("/v1/kv/k", "not supported yet: the key/value store", status=501)
    result = run("watch", "-type=key", "-key=k")
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith("Watch errored: Unexpected response code: 501 (not supported yet")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT])
def test_signal_terminates_the_child_and_exits_with_0(
    api: StubApi, number: signal.Signals, tmp_path: Path
) -> None:
    api.answer(NODES, [], index=5)
    command = [
        sys.executable,
        "-m",
        "svcmesh_cli",
        "watch",
        f"-http-addr={api.address}",
        "-type=nodes",
    ]
    with LivenessPipe(tmp_path / "pipe") as pipe:
        child = f"sleep 600 >'{pipe.path}' & wait"
        watch = subprocess.Popen([*command, child], cwd=Path(__file__).parents[2])
        wait_until(lambda: pipe.is_held, what="the child runs")
        watch.send_signal(number)
        assert watch.wait(60) == 0
        wait_until(lambda: not pipe.is_held, what="the child is gone")


SLOW_TO_STOP = """
import os, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
watch = os.getppid()
os.kill(watch, signal.SIGTERM)
signal.sigwait([signal.SIGTERM])
os.kill(watch, signal.SIGTERM)
time.sleep(0.2)
print("waited" if os.getppid() == watch else "orphaned")
"""


def test_stopped_watch_waits_for_the_child_even_after_a_second_signal(api: StubApi) -> None:
    api.answer(NODES, [], index=5)
    args = ["watch", f"-http-addr={api.address}", "-type=nodes", "-shell=false"]
    done = subprocess.run(
        [sys.executable, "-m", "svcmesh_cli", *args, sys.executable, "-c", SLOW_TO_STOP],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "waited\n", "")


SIGNALED_DURING_START = """
import os, signal, subprocess, sys, time
from cli.main import main

def start_and_signal(*args, start=subprocess.Popen, **options):
    child = start(*args, **options)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(0.1)  # Let the main thread handle the signal.
    return child

subprocess.Popen = start_and_signal
main(sys.argv[1:])
"""


def test_signal_while_the_child_is_starting_terminates_the_child(api: StubApi) -> None:
    api.answer(NODES, [], index=5)
    args = ["watch", f"-http-addr={api.address}", "-type=nodes", "sleep 30; echo survived"]
    # The child shares the output pipe, so this also waits for the child.
    done = subprocess.run(
        [sys.executable, "-c", SIGNALED_DURING_START, *args],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


# `interrupt_main` has the effect of a signal that arrives just before a blocking system call:
# the handler is pending, but the call is not interrupted.
SIGNALED_AT_END_OF_INPUT = """
import _thread, signal, sys, threading
from cli.main import main

threading.Thread(target=lambda: (sys.stdin.read(), _thread.interrupt_main(signal.SIGTERM))).start()
main(sys.argv[1:])
"""


def test_signal_that_interrupts_no_system_call_stops_the_watch(api: StubApi) -> None:
    api.answer(NODES, [], index=5)
    child = "cat; sleep 0.1; echo waiting; sleep 30; echo survived; exit 1"
    args = ["watch", f"-http-addr={api.address}", "-type=nodes", child]
    with subprocess.Popen(
        [sys.executable, "-c", SIGNALED_AT_END_OF_INPUT, *args],
        cwd=Path(__file__).parents[2],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as watch:
        assert [watch.stdout.readline() for _ in range(2)] == [b"[]\n", b"waiting\n"]
        assert (watch.communicate()[0], watch.returncode) == (b"", 0)


def test_key_fields_are_in_consul_cli_order(run: Run, api: StubApi) -> None:
    entry = {
        "LockIndex": 0, "Key": "w/k", "Flags": 0, "Value": "dg==", "CreateIndex": 24,
        "ModifyIndex": 25,
    }  # fmt: skip
    expected = {
        "Key": "w/k", "CreateIndex": 24, "ModifyIndex": 25, "LockIndex": 0, "Flags": 0,
        "Value": "dg==", "Session": "",
    }  # fmt: skip
    api.answer("/v1/agent/self", {})
    api.answer("/v1/kv/w/k", [entry], index=25)
    api.answer("/v1/kv/w/", [{**entry, "Session": "s"}], index=25)
    key_result = json.loads(run("watch", "-type=key", "-key=w/k").out)
    assert list(key_result.items()) == list(expected.items())
    (prefix_result,) = json.loads(run("watch", "-type=keyprefix", "-prefix=w/").out)
    assert list(prefix_result.items()) == list({**expected, "Session": "s"}.items())


@pytest.mark.parametrize(
    ("kind", "given", "path"),
    [
        ("key", "-key=/app/version", "/v1/kv/app/version"),
        ("key", "-key=//app", "/v1/kv/%2Fapp"),
        ("keyprefix", "-prefix=/", "/v1/kv/?recurse="),
        ("keyprefix", "-prefix=/app/", "/v1/kv/app/?recurse="),
    ],
)
def test_watched_key_loses_one_leading_slash(
    run: Run, api: StubApi, kind: str, given: str, path: str
) -> None:
    assert run("watch", f"-type={kind}", given).status == 0
    assert api.paths()[-1] == path


def test_job_under_a_shell_finishes_its_cleanup(api: StubApi, tmp_path: Path) -> None:
    api.answer(NODES, [], index=5)
    job = CleanupJob(tmp_path)
    args = ["watch", f"-http-addr={api.address}", "-type=nodes", job.command]
    with subprocess.Popen([sys.executable, "-m", "svcmesh_cli", *args]) as watch:
        wait_until(job.has_started, what="the job runs")
        watch.terminate()
    assert job.has_cleaned_up()


def test_job_is_stopped_if_a_signal_kills_the_handlers_shell(run, api, tmp_path) -> None:
    api.answer("/v1/catalog/nodes", [])
    with Worker(tmp_path / "job") as job:
        script = f"timeout 600 {job.command} & until [ -s {tmp_path}/job/pid ]; do :; done; kill $$"
        result = run("watch", "-type=nodes", script)
        assert job.has_cleaned_up
    assert result.err.endswith("Error executing handler: signal: terminated\n")


def test_failed_query_does_not_repeat_events(run, api, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("cli.commands.watch.RETRY_S", 0.0)
    events = [{"ID": f"00000000-0000-{index:04x}-0000-000000000000"} for index in (3, 7)]
    api.then("/v1/event/list", events[:1], index=3)
    api.then("/v1/event/list", "overloaded", status=500)
    api.then("/v1/event/list", events, index=7)
    seen = tmp_path / "seen"
    run("watch", "-type=event", f"cat >>'{seen}'; test $CONSUL_INDEX != 7")
    assert [*map(json.loads, seen.read_text().splitlines())] == [events[:1], events[1:]]


@pytest.mark.parametrize("status", [403, 500])
def test_token_advice_is_given_only_if_the_query_is_denied(run, api, status) -> None:
    denied = "Permission denied: anonymous token lacks permission 'key:read'"
    api.answer("/v1/agent/self", denied, status=403)
    api.answer("/v1/kv/k", denied if status == 403 else "No leader", status=status)
    assert ("No ACL token" in run("watch", "-type=key", "-key=k").err) is (status == 403)
