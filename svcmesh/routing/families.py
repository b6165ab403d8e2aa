"""Finds the splits whose shares do not hold, because targets differ in their address families.

An A or AAAA response comes from one of the targets that have an address of that type. A canary that
is the only target with IPv6 is therefore in every AAAA response.
"""

from collections.abc import Generator, Iterable
from typing import Final

from dnsserver.directory.instances import ServiceAnswer
from dnsserver.directory.pool import ServicePool, address_of
from dnsserver.wire.records import AAAA, A
from svcmesh.catalog.view.answers import instance_answer
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.routing.evaluation import Choice, Decision
from svcmesh.routing.router import Rows

_FAMILIES: Final = {A: ("IPv4", "A"), AAAA: ("IPv6", "AAAA")}


async def family_warnings(decision: Decision[Rows]) -> list[str]:
    """Return one sentence for each record type whose shares differ from the policy's."""
    choices = decision.choices
    if len(choices) < 2:
        return []
    types = [await run_sliced(_record_types(_instances(choice))) for choice in choices]
    warnings = []
    for type_, (family, record) in _FAMILIES.items():
        having = [one for one, has in zip(choices, types, strict=True) if type_ in has]
        if not 0 < len(having) < len(choices):
            continue
        total = sum(one.of.weight for one in having)
        lacking = [
            one.of.target.name for one, has in zip(choices, types, strict=True) if type_ not in has
        ]
        shares = ", ".join(
            f"{one.of.target.name} gets {_percent(one.of.weight / total)} "
            f"instead of {_percent(decision.share(one))}"
            for one in having
        )
        warnings.append(
            f"no instance of {' or '.join(lacking)} has an {family} address, so of the clients "
            f"that use {family} ({record} lookups), {shares}"
        )
    return warnings


def _instances(choice: Choice[Rows]) -> Iterable[ServiceAnswer]:
    if isinstance(choice.instances, ServicePool):
        return choice.instances.instances()
    return map(instance_answer, choice.instances)


def _record_types(instances: Iterable[ServiceAnswer]) -> Generator[None, None, set[int]]:
    """Return the address record types that a target is chosen for.

    A target that has only host names answers both types with a CNAME.
    """
    found: set[int] = set()
    for one in instances:
        found.update(type_ for type_ in _FAMILIES if address_of(one, type_) is not None)
        if len(found) == len(_FAMILIES):
            break
        yield
    return found or set(_FAMILIES)


def _percent(share: float) -> str:
    return f"{round(100 * share, 2):g}%"
