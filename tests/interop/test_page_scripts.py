"""Checks the web UI's JavaScript with Node.js, without a browser."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from svcmesh.ui.page import COMMENTS_AND_INDENTATION, FILES
from tests.interop.processes import require_program
from tests.svcmesh.services.checks.health_responses import EXAMPLES

pytestmark = pytest.mark.interop

MODULES = Path(sys.prefix) / "node_modules"


def eslint(directory):
    """Return the names of the files with findings, each with its messages."""
    config = Path(__file__).with_name("eslint.config.cjs")
    done = subprocess.run(
        [require_program(str(MODULES / ".bin/eslint")), "--config", config, "--format=json", "."],
        cwd=directory,
        env=os.environ | {"NODE_PATH": str(MODULES)},
        stdout=subprocess.PIPE,
    )
    results = json.loads(done.stdout)
    return {Path(one["filePath"]).name: one["messages"] for one in results if one["messages"]}


def test_scripts_pass_eslint():
    assert eslint(FILES) == {}


def test_eslint_finds_a_syntax_error_in_any_file_and_a_mistake_in_a_new_one(tmp_path):
    (tmp_path / "main.js").write_text("const = 1;")
    (tmp_path / "new.js").write_text("undeclared(document);")
    assert eslint(tmp_path).keys() == {"main.js", "new.js"}


def test_check_output_is_summarized_as_the_agent_does_it():
    served = COMMENTS_AND_INDENTATION.sub(b"", (FILES / "gist.js").read_bytes()).decode()
    outputs = json.dumps([output for output, _ in EXAMPLES])
    printed = subprocess.check_output(
        [require_program("node"), "--input-type=module"],
        input=f"{served}console.log(JSON.stringify({outputs}.map(summarizeOutput)));".encode(),
    )
    assert json.loads(printed) == [summary for _, summary in EXAMPLES]
