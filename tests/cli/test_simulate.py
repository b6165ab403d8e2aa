"""`svcmesh simulate`."""

import json
from pathlib import Path

import pytest

from tests.cli.conftest import Run

SMALL = """
description = "One of six dies."
members = 6
duration_s = 30
[[fault]]
do = "crash"
at_s = 2
[expect]
detected_within_s = {limit}
"""


@pytest.fixture
def scenario(tmp_path: Path) -> Path:
    path = tmp_path / "small.toml"
    path.write_text(SMALL.format(limit=25))
    return path


def test_scenario_results_are_reported(run: Run, scenario: Path) -> None:
    done = run("simulate", "-seed", "1", "-seed", "2", str(scenario))
    assert done.status == 0
    assert "small: One of six dies." in done.out
    assert "6 members, 30 s, 2 runs" in done.out
    rows = [" ".join(line.split()) for line in done.out.splitlines()]
    assert "failures reported for stopped members 10" in rows
    assert "full dissemination" in done.out


def test_unmet_expectation_exits_with_2(run: Run, scenario: Path) -> None:
    scenario.write_text(SMALL.format(limit=1))
    done = run("simulate", str(scenario))
    assert done.status == 2
    assert "Unmet expectations:" in done.out


def test_json_format_prints_only_the_results(run: Run, scenario: Path) -> None:
    done = run("simulate", "-format=json", str(scenario))
    value = json.loads(done.out)
    assert value["summary"]["detections"] == 5
    assert len(value["runs"][0]["samples"]) == 31


def test_flags_override_the_scenario(run: Run, scenario: Path) -> None:
    done = run("simulate", "-members=4", "-duration=20", "-format=json", str(scenario))
    value = json.loads(done.out)
    assert (value["scenario"]["members"], value["scenario"]["duration_s"]) == (4, 20.0)


def test_results_and_charts_are_written(run: Run, scenario: Path, tmp_path: Path) -> None:
    out = tmp_path / "new" / "folder"
    assert run("simulate", "-out", str(out), str(scenario)).status == 0
    names = {path.name for path in out.iterdir()}
    assert names == {
        "results.json", "convergence.svg", "detection.svg", "false-positives.svg", "traffic.svg",
    }  # fmt: skip
    assert json.loads((out / "results.json").read_text())["runs"]


def test_builtin_scenarios_are_listed(run: Run) -> None:
    done = run("simulate", "-list")
    assert done.status == 0
    assert "split " in done.out


@pytest.mark.parametrize(
    ("args", "complaint"),
    [
        ((), "Specify one scenario"),
        (("crash", "split"), "Specify one scenario"),
        (("no-such",), "no scenario or file no-such"),
        (("-seed", "x", "crash"), "-seed: expected an integer"),
        (("-format", "xml", "crash"), "Invalid format: xml"),
        (("-members", "0", "crash"), "members: must be 1 to"),
    ],
)
def test_invalid_arguments_are_reported(run: Run, args: tuple[str, ...], complaint: str) -> None:
    done = run("simulate", *args)
    assert done.status == 1
    assert complaint in done.err
