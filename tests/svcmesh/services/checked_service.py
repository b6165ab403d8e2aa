"""A service with several kinds of checks."""

from asyncio import sleep

from tests.svcmesh.services.checks.tables import CRITICAL
from tests.svcmesh.services.host import defined

UP = {"Name": "up", "TCP": "db:1", "Interval": "5s", "SuccessBeforePassing": 3}
DOWN = {"Name": "down", "TCP": "db:2", "Interval": "5s"}
ROLE = UP | {"Name": "role", "Tag": "primary"}
TTL = {"Name": "ttl", "TTL": "1m"}


def db(*checks, **fields):
    return defined("db", Checks=[*checks], **fields)


def by_name(host):
    return sorted((check.name, check.status) for check in host.checks.values())


async def start(host, *checks):
    """Start the agent, and wait until all probes have reached their thresholds."""
    host.results["db:2"] = CRITICAL
    local = host.start([db(*checks)])
    await sleep(20)
    return local
