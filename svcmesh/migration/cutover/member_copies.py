"""Takes the instances of a Consul host out of discovery if it dies before svcmesh starts there.

The cutover copies each live Consul member as an external node without `serfHealth`
(`snapshot/nodes.py`). That keeps its instances in DNS until the host's svcmesh agent replaces the
copy, which may never happen.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from gossip.serf.events import Member, MemberStatus
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.view.rows import SERF_CHECK_ID, SERF_CRITICAL

INTERVAL_S: Final = 1.0
_GONE: Final = (MemberStatus.FAILED, MemberStatus.LEFT)


async def fail_copies_of_dead_members(
    catalog: Catalog, members: Callable[[], Iterable[Member]]
) -> None:
    """Give the copy of each failed or left member a critical `serfHealth`, until cancelled.

    Every server runs this, so it needs no quorum. It polls, because the copy can arrive after the
    member has failed.
    """
    while True:
        await asyncio.sleep(INTERVAL_S)
        for member in members():
            if member.status in _GONE and _has_unchecked_copy(catalog, member):
                with suppress(CatalogFullError):  # The next round tries again.
                    catalog.amend_external(member.name, SERF_CRITICAL)


def _has_unchecked_copy(catalog: Catalog, member: Member) -> bool:
    node = catalog.view.node(member.name)
    # An external node that only shares the member's name has a different ID.
    if node is None or node.is_own or node.id != member.tags.get("id"):
        return False
    return bool(node.services) and SERF_CHECK_ID not in node.checks
