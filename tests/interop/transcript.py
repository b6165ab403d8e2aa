"""Runs the `console` blocks of a manual page in one Bash process and compares their output."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent

from tests.interop.processes import wait_until

# These commands are repeated until their output matches. All others run once.
_IDEMPOTENT = re.compile(
    r"dig |yes |svcmesh (join |members|resolve|lookups|routing|services register)"
)
# A command with its continuation lines or here-document, followed by its output.
_STEP = re.compile(r"^\$ (.*<<'EOF'\n(?:.*\n)*?EOF|(?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.M)
# Times, and the counts of `uniq -c` and `svcmesh lookups`.
_VARYING = re.compile(
    r"\d{4}-\d\d-\d\d [\d:]{8}|\d+ ?(s|m|min)( ?\d+ ?s)? ago|^ +\d+ |(?<= dns) +[\d,]+ +[\d,]+"
)
_END = "--- end of command, status"


@dataclass(frozen=True)
class Step:
    command: str
    output: str


def steps(page: Path, heading: str = "") -> list[Step]:
    """Return the commands of `page`, or only those of its section `heading`.

    The section with the page's title is the text before the first subheading.
    """
    text = page.read_text()
    if heading:
        text = re.split(rf"(?m)^##? {re.escape(heading)}\n", text)[1].partition("\n## ")[0]
    blocks = re.findall(r"```console\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE)
    assert blocks, f"{page.name} has no commands under {heading!r}"
    return [Step(*found) for block in blocks for found in _STEP.findall(dedent(block))]


def _lines(output: str) -> list[str]:
    return [" ".join(_VARYING.sub(" N ", line).split()) for line in output.splitlines() if line]


def matches(expected: str, actual: str) -> bool:
    """Compare output, apart from the order of lines, spacing, times and counts.

    In `expected`, `...` matches any text within a line, and a line of `...` allows further lines.
    """
    wanted, remaining = _lines(expected), _lines(actual)
    for line in wanted:
        if line != "...":
            pattern = ".*".join(map(re.escape, line.split("...")))
            found = next((other for other in remaining if re.fullmatch(pattern, other)), None)
            if found is None:
                return False
            remaining.remove(found)
    return not remaining or "..." in wanted


class Terminal:
    """A Bash process. Use it in a sandbox, which ends the shell and its background jobs."""

    def __init__(self, directory: Path) -> None:
        self._output = directory / "terminal.out"
        self._output.touch()
        with self._output.open("ab") as output:
            self._shell = subprocess.Popen(
                ["bash"], cwd=directory, stdin=subprocess.PIPE, stdout=output, stderr=output
            )

    def run(self, command: str) -> tuple[int, str]:
        """Return the exit status and the output of `command`."""
        assert self._shell.stdin is not None
        self._output.write_text("")
        self._shell.stdin.write(f"{command}\necho {_END} $?\n".encode())
        self._shell.stdin.flush()
        wait_until(lambda: _END in self._output.read_text(), what=f"`{command}` ends")
        output, _, status = self._output.read_text().partition(_END)
        return int(status), output

    def follow(self, step: Step) -> str:
        """Run `step`, check that it succeeds with the documented output, and return the output."""
        output = ""

        def is_as_documented() -> bool:
            nonlocal output
            status, output = self.run(step.command)
            return status == 0 and matches(step.output, output)

        def report() -> str:
            return f"$ {step.command}\n--- expected\n{step.output}--- actual\n{output}"

        if _IDEMPOTENT.match(step.command):
            wait_until(is_as_documented, what=report, within_s=90, every_s=0.5)
        else:
            assert is_as_documented(), report()
        return output

    def close(self) -> None:
        self._shell.communicate(b"exit\n", timeout=30)
