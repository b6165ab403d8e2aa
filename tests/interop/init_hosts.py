"""Stops and reconfigures a host that `svcmesh init` has set up."""

import json
import re


def edit_settings(host, **values):
    file = host.etc / "svcmesh.hcl"
    text = file.read_text()
    for name, value in values.items():
        text, count = re.subn(rf"(?m)^ *{name} *=.*", f"{name} = {json.dumps(value)}", text)
        assert count == 1, f"{name} is not in {text}"
    file.write_text(text)


def stop(agent):
    agent.process.terminate()
    agent.process.wait()
