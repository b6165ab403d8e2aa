"""A warning about valid settings, with advice that `svcmesh doctor` shows on its own line."""

from typing import NamedTuple


class ConfigWarning(NamedTuple):
    """The description of a problem, and its remedy. Neither ends with a period."""

    text: str
    advice: str

    def __str__(self) -> str:
        return f"{self.text}. {self.advice}"
