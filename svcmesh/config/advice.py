"""A warning about settings that are accepted, with advice that `svcmesh doctor` shows apart."""

from typing import NamedTuple


class ConfigWarning(NamedTuple):
    """The description of a problem, and its remedy. Neither ends with a period."""

    text: str
    advice: str

    def __str__(self) -> str:
        return f"{self.text}. {self.advice}"
