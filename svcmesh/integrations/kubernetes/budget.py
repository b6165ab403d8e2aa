"""Holds Kubernetes instances to the host's byte budget (`catalog/admission.py`). No I/O.

Every instance repeats its Service's tags and metadata, so a small annotation can take a lot of
memory on every agent. The instances differ in little else, so only one per Service is measured.
"""

from collections.abc import Mapping
from typing import Final

from svcmesh.catalog.admission import Quota
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.integrations.kubernetes.instances import Instance
from svcmesh.lib.files import format_size

RESERVED_SHARE: Final = 1 / 64
"""The part of the budget that is left for the agent's own registrations."""

Instances = Mapping[str, Instance]


class ByteBudget:
    """Says how many instances fit into `quota`, on a standby as well as on the publisher."""

    def __init__(self, quota: Quota) -> None:
        self._quota = quota
        self._held_bytes = 0

    @property
    def reason(self) -> str:
        """The explanation for a Service whose instances do not all fit."""
        limits = self._quota.limits
        return f"the node's limit of {format_size(limits.bytes_max)} is reached ({limits.setting})"

    def note_replaced(self, old: Instances, new: Instances) -> None:
        self._held_bytes += len(new) * instance_bytes(new) - len(old) * instance_bytes(old)

    def room_bytes(self, *, is_publishing: bool) -> int:
        # The quota counts the instances only while they are in the catalog.
        free_bytes = self._quota.free_bytes - (0 if is_publishing else self._held_bytes)
        return max(0, free_bytes - int(self._quota.limits.bytes_max * RESERVED_SHARE))

    def count_max(self, old: Instances, new: Instances, *, is_publishing: bool) -> int:
        """Return how many instances like those in `new` may replace a Service's `old` ones.

        Replaced pods and changes of health always fit. If the tags or metadata grow, the Service
        can lose instances, but not its last one.
        """
        if not new:
            return 0
        room_bytes = self.room_bytes(is_publishing=is_publishing)
        if not old or _repeated_chars(new) <= _repeated_chars(old):
            return len(old) + room_bytes // instance_bytes(new)
        return max(1, (len(old) * instance_bytes(old) + room_bytes) // instance_bytes(new))


def instance_bytes(instances: Instances) -> int:
    """Return the encoded size of the instance with the longest ID, or 0 if there is none."""
    if not instances:
        return 0
    return sum(len(encode_body(record)) for record in instances[max(instances, key=len)])


def _repeated_chars(instances: Instances) -> int:
    record = next(iter(instances.values())).service
    return sum(map(len, (*record.tags, *record.meta, *record.meta.values())))
