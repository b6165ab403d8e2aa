"""File discovery, formats and parse errors.

Messages marked "Consul's" were recorded from Consul 1.8.7.
"""

from pathlib import Path

import pytest

from tests.svcmesh.config.conftest import Write, load, refusal


def test_a_folder_gives_its_json_files_in_alphabetical_order(write: Write, tmp_path: Path) -> None:
    write("conf/b.json", {"node_name": "b"})
    write("conf/a.json", {"node_name": "a", "datacenter": "east"})
    write("conf/README.md", "not ours")
    config = load(tmp_path / "conf")
    assert (config.node_name, config.datacenter) == ("b", "east")


def test_keys_are_matched_without_regard_to_case(write: Write) -> None:
    assert load(write("1.json", {"Node_Name": "x"})).node_name == "x"


def test_null_is_as_good_as_absent(write: Write) -> None:
    assert load(write("1.json", {"node_name": None, "ports": {"http": None}})).ports.http == 8500


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ({"no_such_option": 1}, "1 error occurred:\n\t* invalid config key no_such_option"),
        (
            {"no_such_option": 1, "ports": {"htp": 1}},
            "2 errors occurred:\n\t* invalid config key no_such_option\n"
            "\t* invalid config key ports.htp",
        ),
        ("{x", "Expecting property name"),
        ("{", "unexpected end of JSON input"),
        ('{"a":', "unexpected end of JSON input"),
        (" ", "unexpected end of JSON input"),
        ("[]", "expected a JSON object"),
        ({"ports": 5}, "ports: expected one object, got number"),
        ({"service": {"name": "x", "bogus": 1}}, "invalid config key service.bogus"),
        ({"services": {"name": "x"}}, "services: expected array of objects"),
        ({"services": [{"name": "a"}, {}]}, "services[1]: Missing service name"),
    ],
)
def test_what_is_wrong_in_a_file_names_the_file_and_the_key(
    write: Write, content: object, problem: str
) -> None:
    path = write("unk.json", content)
    text = refusal(path)
    assert text.startswith(f"failed to parse {path}: ")
    assert problem in text


def test_a_file_that_is_missing_is_named_with_the_reason() -> None:
    assert refusal(Path("nofile.json")) == (
        "config: Open failed on nofile.json. open nofile.json: no such file or directory"
    )  # Consul's


def test_a_link_that_points_nowhere_is_named_with_its_target(tmp_path: Path) -> None:
    tmp_path.joinpath("db.json").symlink_to("/srv/db.json")
    assert "db.json: no such file or directory (it is a link to /srv/db.json)" in refusal(tmp_path)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_are_read_as_editors_and_shells_of_windows_save_them(
    tmp_path: Path, encoding: str
) -> None:
    path = tmp_path / "AGENT.JSON"
    path.write_bytes('{\r\n"node_meta": {"town": "Zürich"}\r\n}'.encode(encoding))
    assert load(tmp_path).node_meta == {"town": "Zürich"}


def test_a_file_in_an_older_encoding_is_refused_with_the_line(tmp_path: Path) -> None:
    path = tmp_path / "agent.hcl"
    path.write_bytes("# Agent\n# in Zürich".encode("latin-1"))
    assert refusal(path) == f"failed to parse {path}: line 2 is not in UTF-8"


def test_half_a_surrogate_pair_becomes_a_replacement_mark(write: Write) -> None:
    assert load(write("a.json", r'{"node_name": "a\ud800b"}')).node_name == "a\ufffdb"


def test_hcl_is_told_by_the_extension_or_by_a_flag(write: Write, tmp_path: Path) -> None:
    write("conf/b.hcl", 'node_name = "b"')
    write("conf/a.json", {"node_name": "a", "datacenter": "east"})
    config = load(tmp_path / "conf")
    assert (config.node_name, config.datacenter) == ("b", "east")
    plain = write("a.conf", 'node_name = "x"')
    assert load(plain, config_format="hcl").node_name == "x"
    assert "the extension must be .hcl or .json" in refusal(plain)
    assert refusal(config_format="xml") == "-config-format must be either 'hcl' or 'json'"


def test_fragments_on_the_command_line_win_over_flags() -> None:
    config = load(node="a", hcl=('node_name = "b"', "ports { http = 1 }"))
    assert (config.node_name, config.ports.http) == ("b", 1)  # as in Consul
    assert refusal(hcl=("a = 1", "x")).startswith(
        "failed to parse flags-0.hcl: 1 error occurred:\n\t* invalid config key a"
    )


def test_an_empty_file_says_nothing(write: Write) -> None:
    assert load(write("a.json", "")) == load(write("a.json", {}))  # as in Consul


def test_a_group_that_is_given_twice_is_refused(write: Write) -> None:
    path = write("a.hcl", "ports { http = 1 }\nports { dns = 2 }")
    assert "ports: expected one object, got 2 objects" in refusal(path)


def test_a_service_that_another_one_displaces_in_json_is_warned_of(write: Write) -> None:
    path = write("a.json", '{"service": {"name": "web"}, "service": {"name": "db", "port": 1}}')
    config = load(path)
    assert [one.name for one in config.services] == ["db"]  # as in Consul
    assert config.warnings == (
        f'{path}: "service" appears more than once in one object; only the last value is used',
    )


def test_a_key_that_is_nearly_right_is_pointed_to(write: Write) -> None:
    text = refusal(write("a.json", {"bnd_addr": "x", "dns_config": {"only_pasing": True}}))
    assert "invalid config key bnd_addr (did you mean bind_addr?)" in text
    assert (
        "invalid config key dns_config.only_pasing (did you mean dns_config.only_passing?)" in text
    )


@pytest.mark.parametrize("forced", [{}, {"config_format": "json"}])
def test_what_editors_and_package_managers_leave_is_no_configuration(
    write: Write, tmp_path: Path, forced: dict[str, str]
) -> None:
    write("conf/web.json", {"service": {"name": "web"}})
    for name in ("4913", "web.json~", ".web.json.swp", "#web.json#", "web.json.dpkg-old"):
        write(f"conf/{name}", "{broken")
    tmp_path.joinpath("conf/.#web.json").symlink_to("me@host.1234:5678")
    config = load(tmp_path / "conf", **forced)
    assert ([one.name for one in config.services], config.warnings) == (["web"], ())


def test_a_folders_other_files_are_passed_over_with_a_warning(write: Write, tmp_path: Path) -> None:
    other = write("conf/README.md", "not ours")
    write("conf/sub/x.json", "{broken")
    assert load(tmp_path / "conf").warnings == (
        f"skipping file {other}, extension must be .hcl or .json, or config format must be set",
    )  # Consul's
