"""The site's copy button gets the commands of a console block, without prompts and output."""

import runpy
from pathlib import Path

import pytest

MODULE = Path(__file__).parents[1] / "packaging/site/console_blocks.py"
commands = runpy.run_path(str(MODULE))["commands"]


@pytest.mark.parametrize(
    "command",
    [
        "dig web.service.consul    # the agent's answer",
        "svcmesh agent \\\n    -dev &> n1.log &",
        "curl -s 127.0.0.1:8500/v1/agent/self |\n    jq .Config",
        """curl -d '{\n    "Name": "web"\n  }' 127.0.0.1:8500/v1/query""",
        "cat > web.hcl <<'EOF'\nservice {\n}\nEOF",
        """svcmesh config write - <<< 'kind = "service-defaults"'""",
    ],
)
def test_whole_commands_are_copied_without_their_output(command):
    assert commands(f"$ {command}\nit's output\n$ ls\n...\n") == f"{command}\nls"


def test_block_without_a_prompt_is_copied_whole():
    assert commands("only output\n") == "only output\n"
