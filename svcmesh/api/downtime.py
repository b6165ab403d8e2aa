"""`/v1/agent/downtime`: when a service's instances were down in the last hour. Not in Consul."""

import time
from typing import Final

from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.explanations import require_own_catalog
from svcmesh.api.components import Call
from svcmesh.diagnostics.history.downtime import Period
from svcmesh.diagnostics.history.spans import most_at_once
from svcmesh.lib.loop.time_slicing import collect, run_sliced
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response

MINUTES: Final = 60


async def downtime(call: Call) -> Response:
    """Return how long instances of `?service=` were down in the last hour, and how many per minute.

    A minute that this agent did not observe is null.
    """
    name, now_utc = call.param("service"), time.time()
    if not name:
        raise ApiError(400, "Missing service: the name of a service")
    require_own_catalog(call)
    period = await period_of(call, now_utc - 60 * MINUTES, now_utc, is_current=True)
    spans, away = await run_sliced(period.of_service(name)), period.away()

    def most_down(start_utc: float) -> int | None:
        end_utc = start_utc + 60
        is_unseen = any(one.first_utc <= start_utc and end_utc <= one.at_utc for one in away)
        if is_unseen or end_utc <= period.since_utc:
            return None
        return most_at_once(one for one in spans if one[0] < end_utc and one[1] > start_utc)

    starts_utc = (now_utc - 60 * ago for ago in range(MINUTES, 0, -1))
    body = {
        "Seconds": round(period.length_s(spans), 1),
        "UpperLimit": period.has_unseen_end(spans),
        "Minutes": await collect(map(most_down, starts_utc)),
    }
    return await json_response(call, body)


async def period_of(call: Call, since_utc: float, until_utc: float, *, is_current: bool) -> Period:
    """Return the downtime that the request's token can read. `is_current` if it ends now."""
    log, outages = call.components.changes, set[str]()
    if is_current and log.failed_services():
        unanswered = await call.components.findings.unanswered()
        outages = {one.service.lower() for one in unanswered if not one.is_withdrawn}
    return Period(
        log,
        call.components.view,
        outages,
        since_utc=since_utc,
        until_utc=until_utc,
        result_filter=result_filter_of(call),
    )
