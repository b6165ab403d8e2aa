"""The command lines that the container image's entry point runs."""

import os
import subprocess
from pathlib import Path

import pytest

from cli.bundle.container import (
    LOCAL_CONFIG_LINK,
    Plan,
    agent_user,
    directory_to_give,
    plan_command,
)
from cli.bundle.local_config import write_local_config
from cli.bundle.ownership import User
from cli.errors import CommandError

CONSUL, SVCMESH = "/usr/local/bin/consul", "/usr/local/bin/svcmesh"


@pytest.fixture
def environ(tmp_path: Path) -> dict[str, str]:
    return {"CONSUL_CONFIG_DIR": str(tmp_path)}


def test_agent_gets_the_directories_and_addresses_before_its_flags(environ: dict[str, str]) -> None:
    environ |= {"CONSUL_BIND_INTERFACE": "lo", "CONSUL_CLIENT_INTERFACE": "lo"}
    directories = ["-data-dir=/consul/data", f"-config-dir={environ['CONSUL_CONFIG_DIR']}"]
    command = [CONSUL, "agent", *directories, "-bind=127.0.0.1", "-client=127.0.0.1", "-server"]
    assert plan_command(["agent", "-server"], environ) == Plan(command, True, Path("/consul/data"))


def test_variable_overrides_the_default_data_directory(environ: dict[str, str]) -> None:
    plan = plan_command(["agent"], environ | {"CONSUL_DATA_DIR": "/state"})
    assert (plan.command[2], plan.data_dir) == ("-data-dir=/state", Path("/state"))


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ([], "/file"),
        (["-data-dir", "/flag"], "/flag"),
        (['-hcl=data_dir = "/hcl"', "--data-dir=/flag"], "/hcl"),
    ],
)
def test_configured_data_directory_is_not_overridden(
    tmp_path: Path, environ: dict[str, str], flags: list[str], expected: str
) -> None:
    (tmp_path / "agent.hcl").write_text('data_dir = "/file"')
    plan = plan_command(["agent", *flags], environ)
    assert plan.command == [CONSUL, "agent", f"-config-dir={tmp_path}", *flags]
    assert plan.data_dir == Path(expected)


def test_data_directory_is_found_in_a_file_that_a_flag_names(
    tmp_path: Path, environ: dict[str, str]
) -> None:
    (tmp_path / "other").mkdir()
    (tmp_path / "other/agent.json").write_text('{"data_dir": "/file"}')
    plan = plan_command(["agent", f"-config-file={tmp_path}/other/agent.json"], environ)
    assert plan.data_dir == Path("/file")


@pytest.mark.parametrize("flag", ["-dev", "-no-such-flag", "-hcl={", "-config-file=/dev/null"])
def test_no_data_directory_is_used_with_dev_or_an_unreadable_configuration(
    tmp_path: Path, environ: dict[str, str], flag: str
) -> None:
    command = [CONSUL, "agent", f"-config-dir={tmp_path}", flag]
    assert plan_command(["agent", flag], environ) == Plan(command)


@pytest.mark.parametrize("program", [[], ["consul"]])
def test_local_configuration_is_read_from_a_file(
    environ: dict[str, str], program: list[str]
) -> None:
    environ["CONSUL_LOCAL_CONFIG"] = '{"encrypt": "secret"}'
    command = plan_command([*program, "agent", "-server"], environ).command
    assert command[-2:] == [f"-config-file={LOCAL_CONFIG_LINK}", "-server"]


def test_unknown_interface_is_an_error_that_lists_the_known_ones() -> None:
    with pytest.raises(CommandError) as caught:
        plan_command(["agent"], {"CONSUL_BIND_INTERFACE": "eth99"})
    assert caught.value.text.startswith("CONSUL_BIND_INTERFACE: eth99 is not an interface")
    assert "These are: lo" in caught.value.text


@pytest.mark.parametrize(
    ("args", "plan"),
    [
        (["members", "-wan"], Plan([SVCMESH, "members", "-wan"])),
        (["find", "web"], Plan([SVCMESH, "find", "web"])),
        ([], Plan([SVCMESH, "-help"])),
        (["--version"], Plan([SVCMESH, "--version"])),
        (["consul", "members"], Plan(["consul", "members"])),
        (
            ["svcmesh", "agent", "-data-dir=/data"],
            Plan(["svcmesh", "agent", "-data-dir=/data"], data_dir=Path("/data")),
        ),
        (["sh", "-c", "id"], Plan(["sh", "-c", "id"], is_svcmesh=False)),
        (["/missing.sh"], Plan(["/missing.sh"], is_svcmesh=False)),
    ],
)
def test_other_commands_run_as_given(args: list[str], plan: Plan) -> None:
    assert plan_command(args, {}) == plan


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change a file's owner")
@pytest.mark.parametrize(
    ("command", "named", "given"),
    [
        ("true", "/state", "/state"),
        ("chown 1000:1000 a.hcl", "/state", "/state"),
        ("chmod g+w a.hcl", "/state", "/state"),
        ("chown 100 a.hcl", "/state", None),
        ("chmod o+w a.hcl", "/state", None),
        ("chgrp 1000 a.hcl; chmod g+w a.hcl", "/state", None),
        ("mv a.hcl sample; ln -s sample a.hcl", "/state", None),
        ("ln a.hcl sample", "/state", None),
        ("chown 100 a.hcl", "/consul/data/../../etc", "/consul/data"),
    ],
)
def test_user_cannot_choose_the_directory_that_root_gives_it(
    tmp_path, environ, command, named, given
):
    (tmp_path / "a.hcl").write_text(f'data_dir = "{named}"')
    subprocess.run(
        ["sh", "-ec", f"chown 100 .; chmod 644 a.hcl; {command}"], cwd=tmp_path, check=True
    )
    plan = plan_command(["agent"], environ)
    assert directory_to_give(plan, environ, User(100, 1000)) == (given and Path(given))


def test_bind_and_client_variables_override_the_interfaces(environ):
    environ |= {
        "CONSUL_BIND": "-bind 10.0.0.1",
        "CONSUL_CLIENT": "::",
        "CONSUL_BIND_INTERFACE": "x",
    }
    assert plan_command(["agent"], environ).command[-3:] == ["-bind", "10.0.0.1", "-client=::"]


def test_user_is_given_by_number_or_name():
    assert agent_user({"CONSUL_UID": "root", "CONSUL_GID": "77"}) == (0, 77)


@pytest.mark.parametrize("uid", ["-1", "4294967295", "no-such-user"])
def test_invalid_user_is_an_error(uid):
    with pytest.raises(CommandError) as caught:
        agent_user({"CONSUL_UID": uid, "CONSUL_GID": "77"})
    assert caught.value.text.startswith("CONSUL_UID and CONSUL_GID: expected")


def test_written_local_configuration_replaces_a_link_and_is_loaded_once(tmp_path, environ):
    (tmp_path / "local.json").symlink_to("target")
    write_local_config(b"{}", tmp_path, User(100, 1000))
    assert os.listdir(tmp_path) == ["local.json"]
    for content, count in ("{}", 0), ('{"ui": true}', 1):
        command = plan_command(["agent"], environ | {"CONSUL_LOCAL_CONFIG": content}).command
        assert command.count(f"-config-file={LOCAL_CONFIG_LINK}") == count
