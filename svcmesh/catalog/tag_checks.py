"""The catalog's form of a tag check: a check that decides whether its instance has a tag.

Such a check is always published as passing, so readers of health need not know about it. Its result
is at the start of its output. Other agents and the web UI parse that text, so it must not change.
"""

import re
from typing import Final, NamedTuple

from svcmesh.catalog.records import HealthStatus

TAG: Final = re.compile(r"[A-Za-z0-9_-]{1,63}")
_PREFIX: Final = re.compile(rf'Tag "({TAG.pattern})" is (on|off): ')


class TagResult(NamedTuple):
    tag: str
    is_on: bool
    output: str
    """The output of the probe or TTL update."""

    @property
    def state(self) -> str:
        return "on" if self.is_on else "off"

    @property
    def published_output(self) -> str:
        return f'Tag "{self.tag}" is {self.state}: {self.output}'


def parse_tag_result(status: str, output: str) -> TagResult | None:
    """Return the result of a published tag check, or None for a health check."""
    if status != HealthStatus.PASSING or not (prefix := _PREFIX.match(output)):
        return None
    return TagResult(prefix[1], prefix[2] == "on", output[prefix.end() :])
