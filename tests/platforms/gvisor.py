"""Runs a command under gVisor: `python -m tests.platforms.gvisor DIRECTORY COMMAND...`.

DIRECTORY has the programs that `install.sh gvisor` has unpacked. Needs root, and the namespaces
of `make test-gvisor`. The command sees this machine's files, but its changes to them stay in
memory. It has only a loopback interface, and the capabilities of an ordinary container.
"""

import json
import os
import sys
import tempfile
from pathlib import Path
from subprocess import DEVNULL, PIPE, STDOUT, Popen

CAPABILITIES = [
    f"CAP_{name}"
    for name in (
        *("CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL"),
        *("NET_BIND_SERVICE", "SETGID", "SETUID"),
    )
]


def container(command):
    """Return the OCI runtime configuration of a container that runs `command`."""
    process = {
        # The shell is PID 1, and so reaps the orphans.
        "args": ["sh", "-c", '"$@"; exit $?', "sh", *command],
        "cwd": os.getcwd(),
        "env": [f"PATH={os.environ['PATH']}", "HOME=/root"],
        "user": {"uid": 0, "gid": 0},
        "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), CAPABILITIES),
    }
    return {
        "ociVersion": "1.0.0",
        "hostname": "gvisor",
        "root": {"path": "/"},
        "process": process,
        "linux": {},
    }


def main():
    tools, *command = sys.argv[1:]
    with tempfile.TemporaryDirectory() as bundle:
        Path(bundle, "config.json").write_text(json.dumps(container(command)))
        options = [f"--root={bundle}/state", "--ignore-cgroups", "--network=none", "--overlay"]
        runsc = [Path(tools, "gvisor/usr/bin/runsc"), *options, "run", f"--bundle={bundle}", "test"]
        # The output goes through a pipe, because gVisor would overwrite the beginning of a file.
        with Popen(runsc, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT) as process:
            while data := process.stdout.read1():
                os.write(1, data)
        return process.returncode


if __name__ == "__main__":
    sys.exit(main())
