"""The switch that mutated source files call to choose between the original code and a mutation.

Its state is in environment variables, so that it also applies to processes that a test starts.
"""

import os

ACTIVE_VARIABLE = "MUTATION_ACTIVE"
REACHED_VARIABLE = "MUTATION_REACHED_FILE"

_active = int(os.environ.get(ACTIVE_VARIABLE, "-1"))
_reached_file = os.environ.get(REACHED_VARIABLE)
_reached: set[int] = set()


def is_mutated(number: int) -> bool:
    """Return True if mutation `number` is active, and record that the code reached it."""
    if _reached_file and number not in _reached:
        _reached.add(number)
        with open(_reached_file, "a") as file:
            file.write(f"{number}\n")
    return number == _active


def activate(number: int) -> None:
    global _active
    _active = number
    os.environ[ACTIVE_VARIABLE] = str(number)


def record_to(path: str) -> None:
    """Append the number of each mutation that is reached from now on to the file `path`.

    All processes write through one link, because a child process can serve several tests.
    """
    global _reached_file
    _reached_file = os.environ[REACHED_VARIABLE] = os.path.join(os.path.dirname(path), "reached")
    os.symlink(path, f"{path}.link")
    os.replace(f"{path}.link", _reached_file)
    _reached.clear()
