import json
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import json, os, time
from tests.support.environment import download_environment, standardize_environment
standardize_environment()
standardize_environment()  # as in a worker of pytest-xdist
print(json.dumps([dict(os.environ), download_environment(), time.localtime(0).tm_hour]))
"""


def test_only_downloads_get_the_users_variables(tmp_path):
    hidden = {"https_proxy": "http://127.0.0.1:9", "CONSUL_HTTP_TOKEN": "t", "TZ": "CET-1"}
    kept = {"CONSUL_BINARY": "/opt/consul", "SVCMESH_SEED": "7"}
    output = subprocess.check_output(
        [sys.executable, "-c", PROGRAM],
        cwd=Path(__file__).parents[2],
        env=hidden | kept | {"TMPDIR": str(tmp_path)},
    )
    for_tests, for_downloads, hour = json.loads(output)
    assert kept.items() <= for_tests.items()
    assert hidden.items().isdisjoint(for_tests.items())
    assert (hour, for_tests["TMPDIR"]) == (0, "/tmp")
    assert hidden.items() <= for_downloads.items()
    assert "no_proxy" not in for_downloads
