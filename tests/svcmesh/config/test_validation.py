from pathlib import Path

from svcmesh.config.validation import ValidationReport, examine_files


def examined(tmp_path: Path, text: str) -> ValidationReport:
    (tmp_path / "consul.hcl").write_text(f'bind_addr = "127.0.0.1"\n{text}')
    return examine_files([tmp_path], addresses_of_host=list, host_name=lambda: "n1")


def test_everything_that_is_wrong_is_said_and_not_the_first_error_only(tmp_path: Path) -> None:
    found = examined(
        tmp_path,
        """
        data_dir = "/opt/consul"
        unknown = 1
        retry_join = ["provider=aws tag_key=consul"]
        retry_interval = "-1s"
        service { name = "proxy" kind = "connect-proxy" }
        service { name = "web" port = 80 }
        """,
    )
    beginnings = sorted(one.replace(":", " ").split()[0] for one in found.problems)
    assert beginnings == ["invalid", "retry_interval", "retry_join", "service"]
    assert found.given == {"bind_addr", "data_dir"}
    assert found.config is not None
    assert [one.id for one in found.config.services] == ["web"]


def test_what_is_ignored_is_a_warning(tmp_path: Path) -> None:
    found = examined(tmp_path, 'data_dir = "/opt/consul" performance { raft_multiplier = 1 }')
    assert found.problems == ()
    assert found.warnings == (
        "performance is ignored: Raft timing and storage are not configurable",
    )


def test_without_what_every_agent_needs_there_is_no_configuration(tmp_path: Path) -> None:
    found = examined(tmp_path, "")
    assert (found.config, found.problems) == (None, ("data_dir cannot be empty",))
