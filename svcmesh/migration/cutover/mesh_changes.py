"""Detects changes to Consul's service mesh records during the cutover.

Intentions, configuration entries and the mesh CA are copied only once, from the snapshot. A later
change would be lost, and a lost intention could allow traffic that was meant to be denied.
"""

from typing import Final

from svcmesh.migration.cutover.consul import ConsulError
from svcmesh.migration.cutover.non_kv_records import Reads

PATHS: Final = {
    "intentions": "/v1/connect/intentions",
    "configuration entries": "/v1/config/service-defaults",
    "the mesh CA": "/v1/connect/ca/roots",
}
"""A list whose index covers each type of record. Configuration entries of all kinds share one."""
MESH_DISABLED: Final = "Connect must be enabled"


async def read_mesh_indexes(consul: Reads, *, at: str) -> dict[str, int]:
    """Return the index of each type of record in `PATHS`, on the Consul server `at`.

    Raises:
        ConsulError: A request failed.
    """
    found: dict[str, int] = {}
    for records, path in PATHS.items():
        try:
            found[records] = (await consul.get(path, "stale", at=at)).index
        except ConsulError as error:
            if MESH_DISABLED not in str(error):
                raise
    return found


async def changed_mesh_records(consul: Reads, before: dict[str, int], *, at: str) -> list[str]:
    """Return the types of records that changed since `read_mesh_indexes` returned `before`.

    Raises:
        ConsulError: A request failed.
    """
    indexes = await read_mesh_indexes(consul, at=at)
    return [records for records, index in indexes.items() if index != before.get(records)]
