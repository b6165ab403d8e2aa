from pathlib import Path

from svcmesh.config.validation import ValidationReport, validate_files


def validate(tmp_path: Path, text: str) -> ValidationReport:
    (tmp_path / "consul.hcl").write_text(f'bind_addr = "127.0.0.1"\n{text}')
    return validate_files([tmp_path], addresses_of_host=list, host_name=lambda: "n1")


def test_all_errors_are_reported(tmp_path: Path) -> None:
    found = validate(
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


def test_ignored_setting_is_a_warning(tmp_path: Path) -> None:
    found = validate(tmp_path, 'data_dir = "/opt/consul" performance { raft_multiplier = 1 }')
    assert found.problems == ()
    assert found.warnings == (
        "performance is ignored: Raft timing and storage are not configurable",
    )


def test_missing_required_setting_yields_no_configuration(tmp_path: Path) -> None:
    found = validate(tmp_path, "")
    assert (found.config, found.problems) == (None, ("data_dir cannot be empty",))
