import pytest

from tests.support.workers import EXTRA_WORKERS, WORKERS_MAX, workers_for

GIB = 2**30
V1 = "4:memory:/docker/id\n3:cpu:/docker/id\n"
V2 = "0::/pod/app\n"


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("", {}, WORKERS_MAX),
        (V2, {"pod/app/cpu.max": "max 100000", "pod/app/memory.max": "max"}, WORKERS_MAX),
        (V2, {"pod/app/cpu.max": "150000 100000"}, 2 + EXTRA_WORKERS),
        (V2, {"pod/memory.max": 2 * GIB}, 2),
        (V2, {"memory.max": GIB // 2}, 1),
        (V1, {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 1000}, WORKERS_MAX),
        (V1, {"cpu/cpu.cfs_quota_us": 3000, "cpu/cpu.cfs_period_us": 1000}, 3 + EXTRA_WORKERS),
        (V1, {"memory/memory.limit_in_bytes": 3 * GIB}, 4),
    ],
)
def test_workers_on_a_large_host_stay_within_the_cgroup_limits(tmp_path, groups, files, expected):
    files = {f"sys/fs/cgroup/{name}": value for name, value in files.items()}
    for name, value in {"proc/self/cgroup": groups, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(str(value))
    assert workers_for(64, 256 * GIB, tmp_path) == expected
