"""`/v1/agent/map`: the state of every host, or the changes since a cursor. Not in Consul."""

import asyncio
import secrets
import time
from functools import partial
from typing import Final

from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.permissions import CATALOG
from svcmesh.api.common.readiness import wait_for_catalog_sync
from svcmesh.api.components import AgentComponents, Call
from svcmesh.catalog.records import Locality
from svcmesh.diagnostics.detectors.services import flapping_checks
from svcmesh.diagnostics.hosts import Host, HostStatus, HostTable, Remarks, remarks_of, status_of
from svcmesh.diagnostics.recent import Recent
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response

AGE_S_MAX: Final = 0.4
"""Requests within this time share one scan of the hosts, however many tabs are open."""
_NO_REMARKS: Final = Remarks()


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", "/v1/agent/map", HostMap().answer, CATALOG, DcForwarding.ANY)


class HostMap:
    """Serves the hosts of one agent's datacenter. They are scanned only while clients ask."""

    def __init__(self) -> None:
        self._table = HostTable()
        self._scan: Recent[HostTable] | None = None
        self._run_id = secrets.token_hex(6)

    async def answer(self, call: Call) -> Response:
        """List the hosts that the token can read, or those that changed after `?since=CURSOR`.

        A cursor is valid only in the process that issued it, for the same permissions, and until
        the agent loses or regains all its peers. Any other cursor gets the whole list.
        """
        await wait_for_catalog_sync(call)
        components, acl_filter = call.components, result_filter_of(call)
        self._scan = self._scan or Recent(partial(self._refresh, components), fresh_s=AGE_S_MAX)
        table = await self._scan.get(AGE_S_MAX)
        remarks = await _remarks(components, acl_filter)
        is_alone = components.readiness.is_alone
        scope = f"{self._run_id}{hash((call.request.visibility, is_alone)) % 2**64:x}"
        cursors = range(table.oldest_revision, table.revision + 1)
        since = _revision_in(call.param("since") or "", scope)
        is_full = since not in cursors
        hosts = table.hosts() if is_full else table.changed_since(since)

        def verdict(name: str) -> str:
            return components.doctor.verdict(name, acl_filter).text

        def render(host: Host) -> dict[str, object]:
            if host.is_removed:
                return {"Name": host.name, "Removed": True}
            own = remarks.get(host.name, _NO_REMARKS)
            return _host_json(host, status_of(host, acl_filter, verdict, own, is_alone=is_alone))

        head = {"Cursor": f"{scope}-{table.revision}", "Full": is_full}
        rows = Rows(
            hosts, render, keep=lambda one: acl_filter.node(one.name), head=head, name="Hosts"
        )
        return await json_response(call, rows)

    async def _refresh(self, components: AgentComponents) -> HostTable:
        remarks = await _remarks(components, ResultFilter(EVERYTHING))
        gossip, now = components.lan.pool.gossip, asyncio.get_running_loop().time()
        await run_sliced(self._table.refresh(gossip, components.view, remarks, now=now))
        return self._table


async def _remarks(components: AgentComponents, acl_filter: ResultFilter) -> dict[str, Remarks]:
    problems = await components.findings.agent_problems(acl_filter)
    flapping = flapping_checks(components.view, components.changes, now_utc=time.time())
    return remarks_of(flapping, problems)


def _revision_in(cursor: str, scope: str) -> int:
    """Return the revision in a cursor, or -1 if the cursor is malformed or has another scope."""
    given_scope, _, digits = cursor.partition("-")
    return int(digits) if given_scope == scope and digits.isdecimal() and len(digits) < 20 else -1


def _host_json(host: Host, status: HostStatus) -> dict[str, object]:
    """Render a host. Empty fields are omitted, because there may be thousands of hosts."""
    member, record = host.member, host.record
    locality = (record and record.locality) or Locality("")
    fields = {
        "Name": host.name,
        "State": status.state,
        "Reason": status.reason,
        "Role": "external" if member is None else "server" if host.is_server else "client",
        "Version": member and _version_of(member.tags),
        "Address": record.address if record else member and member.address.host,
        "OtherAddresses": record and sorted({*record.tagged_addresses.values()} - {record.address}),
        "Region": locality.region,
        "Zone": locality.zone,
        "Meta": record and {key: value for key, value in record.meta.items() if value},
    }
    return {name: value for name, value in fields.items() if value}


def _version_of(tags: dict[str, str]) -> str:
    """Return the release of the agent with these gossip tags, such as `1.4.0` or `Consul 1.8.7`."""
    build = tags.get("build", "").partition(":")[0]
    return tags.get("svcmesh") or (build and f"Consul {build}")
