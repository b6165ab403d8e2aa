import pytest

from cli.client import Client
from tests.cli.conftest import Run, StubApi


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["-force", "-dry-run"], "-force cannot be combined with -dry-run"),
        (["-force", "-without=web-1"], "-force cannot be combined with -without"),
        (["-force", "-back", "-yes"], "-force cannot be combined with -yes with -back"),
        (["-back", "-skip=nodes"], "-skip cannot be combined with -back"),
    ],
)
def test_ineffective_flag_combinations_are_rejected(
    run: Run, api: StubApi, flags: list[str], message: str
) -> None:
    result = run("migrate", "store", *flags)
    assert result.status == 1
    assert message in result.err
    assert api.requests == []


@pytest.mark.parametrize("flags", [[], ["-back"], ["-back", "-force"]])
def test_running_against_a_consul_agent_is_reported(
    run: Run, api: StubApi, flags: list[str]
) -> None:
    result = run("migrate", "store", *flags)
    assert (result.status, len(api.requests)) == (1, 1)
    assert (
        result.err
        == "The agent at this address is a Consul agent: run this against a migrated agent\n"
    )


def test_progress_is_printed_until_the_cutover_fails(run: Run, api: StubApi) -> None:
    begun = {"ID": "m", "Lines": ["Copied 3 keys"], "Over": False, "Failure": ""}
    api.answer("/v1/agent/store-move", begun)
    api.answer("/v1/agent/store-move/m", {**begun, "Lines": ["..."], "Over": True, "Failure": "x"})
    result = run("migrate", "store", "-skip=auth-methods")
    assert (result.status, result.out) == (1, "Copied 3 keys\n...\n")
    assert result.err == "Error moving the store: x\n"
    assert api.paths() == [
        "/v1/agent/store-move?skip=auth-methods",
        "/v1/agent/store-move/m?seen=1",
    ]


@pytest.mark.parametrize(
    ("flags", "path", "operation"),
    [
        ([], "store-move", "cutover"),
        (["-force"], "store-return", "cutover"),
        (["-back"], "store-return", "rollback"),
        (["-dry-run"], "store-move", None),
    ],
)
def test_ctrl_c_says_that_the_operation_continues(run, api, monkeypatch, flags, path, operation):
    def interrupt(*_):
        raise KeyboardInterrupt

    api.answer(f"/v1/agent/{path}", {"ID": "m", "Lines": [], "Over": False, "Failure": ""})
    monkeypatch.setattr(Client, "get", interrupt)
    result = run("migrate", "store", *flags)
    warning = (
        f"A store {operation} that has begun continues without this command. To follow it, run "
        "`svcmesh migrate status`"
    )
    assert (result.status, result.err.strip()) == (130, warning if operation else "")
