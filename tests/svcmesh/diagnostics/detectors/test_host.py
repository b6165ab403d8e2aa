from pathlib import Path

import pytest

from svcmesh.diagnostics.detectors.host import (
    DiskFacts,
    HostFacts,
    host_problems,
    measure,
    reported_disk_problems,
)


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        (HostFacts(DiskFacts("/d", 2**40, 2**40, 0.01), 10, 65536), []),
        (HostFacts(None, 10, 65536), []),
        (HostFacts(DiskFacts("/d", 2**25, 2**40, 0.01), 10, 65536), ["only 32 MB are free"]),
        (HostFacts(DiskFacts("/d", 2**40, 2**40, 0.3), 10, 65536), ["takes 300 ms for a write"]),
        (HostFacts(DiskFacts("/d", error="No such file"), 10, 65536), ["cannot be written: No"]),
        (HostFacts(None, 60000, 65536), ["60000 of at most 65536 files"]),
        (HostFacts(None, 10, 1024), ["may open only 1024 files"]),
        (HostFacts(None, 10, 65536, "10.0.0.2"), ["no longer has the address 10.0.0.2"]),
    ],
)
def test_disk_file_limit_and_address_problems_are_reported(
    facts: HostFacts, words: list[str]
) -> None:
    found = list(host_problems(facts, "n1"))
    assert len(found) == len(words)
    assert all(word in one.text for one, word in zip(found, words, strict=True))


@pytest.mark.parametrize("address", ["0.0.0.0", "::", "127.0.0.1", "192.0.2.1"])  # RFC 5737
def test_lost_bind_address_is_detected(address: str) -> None:
    assert measure(None, address).lost_address == (address if address == "192.0.2.1" else "")


def test_disk_measurement_leaves_no_file_behind(tmp_path: Path) -> None:
    disk = measure(tmp_path, "0.0.0.0").disk
    assert disk is not None
    assert disk.free_bytes > 0
    assert not disk.error
    assert list(tmp_path.iterdir()) == []
    gone = measure(tmp_path / "gone", "0.0.0.0").disk
    assert gone is not None
    assert gone.error == "No such file or directory"


def test_other_agents_report_an_announced_disk_problem_with_the_same_severity() -> None:
    for disk in (
        DiskFacts("/data", free_bytes=1, total_bytes=100),
        DiskFacts("/data", error="No space left on device"),
        DiskFacts("/data", error="Input/output error"),
    ):
        (own,) = host_problems(HostFacts(disk), "n2")
        (reported,) = reported_disk_problems({"n1": "low", "n2": disk.code}, "n1")
        assert (reported.name, reported.severity) == ("n2", own.severity)
        assert ("is full" in reported.text) == ("No space" in disk.error)
