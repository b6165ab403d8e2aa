"""The host of a Consul server goes over with the store (`svcmesh/migration/host/events.py`)."""

import base64
import time
from collections.abc import Iterator
from typing import Final

from cli.errors import ApiError, CommandError
from cli.migrate.host_context import HostContext
from cli.migrate.migrate_host import change_agents, compare
from cli.migrate.process_control import ConsulProgram, SystemdUnit
from cli.migrate.rollback_host import go_back
from cli.output import say
from svcmesh.errors import DecodeError
from svcmesh.migration.host.events import (
    HOST_EVENT,
    STORE_EVENT,
    HostEvent,
    HostEventType,
    StoreEvent,
    StoreEventType,
    pack,
    unpack_untrusted,
)
from svcmesh.store.state.cutover_component import HELD, CutoverPhase

WAIT_S: Final = 60
"""Of one question for events; it is answered at once when there is one."""
RETRY_S: Final = 0.5
LOOK_S: Final = 0.1
OUTCOME_S: Final = 120.0
"""An attempt to move the store ends within a fraction of this."""


def go_with_store(site: HostContext, consul: ConsulProgram) -> bool:
    """Wait for the store cutover, and migrate this host with it. Return False if a check got worse.

    Raises:
        CommandError: The store has not moved, and this host is Consul's again; or something is
            missing afterwards.
    """
    node = site.config.node_name
    say(f"{node} has a Consul server, and goes over with `svcmesh migrate store`: waiting for that")
    word = next(word for word in store_words(site) if _ends_us(site, word))
    before = change_agents(site, consul)
    if word.say is StoreEventType.MOVED or _has_moved(site, word.attempt):
        return compare(site, consul, before, can_return=False)
    go_back(site, consul)
    first = "" if isinstance(consul, SystemdUnit) else "start svcmesh's agent, and "
    raise CommandError(f"The store has not moved. For another attempt {first}run this again")


def _ends_us(site: HostContext, word: StoreEvent) -> bool:
    """Answer if somebody asks; whether Consul's server on this host has to end now."""
    node = site.config.node_name
    if word.say is StoreEventType.WHO:
        _answer(site, HostEvent(HostEventType.WAITS, node))
    return word.say is StoreEventType.MOVED or (
        word.say is StoreEventType.END and word.leader != node
    )


def store_words(site: HostContext) -> Iterator[StoreEvent]:
    """What is said from now on, by way of Consul's agent.

    Raises:
        CommandError: Our own agent does not wait any more.
    """
    seen: set[str] = set()
    index = 0
    while True:
        if not site.is_agent_ready():
            raise CommandError("svcmesh's agent on this host has ended: its log says why")
        query = [("name", STORE_EVENT), ("index", str(index)), ("wait", f"{WAIT_S}s")]
        try:
            answer = site.agent.read("/v1/event/list", query, timeout_s=WAIT_S + 10.0)
        except ApiError:
            # A Consul server that is started again goes on being one.
            time.sleep(RETRY_S)
            continue
        is_news, before = index > 0, seen
        seen, index = {event["ID"] for event in answer.value}, answer.index
        for event in answer.value if is_news else ():
            if event["ID"] not in before:
                try:
                    yield unpack_untrusted(base64.b64decode(event["Payload"] or ""), StoreEvent)
                except DecodeError as error:
                    say(f"an event {STORE_EVENT} is not understood: {error}", err=True)


def _answer(site: HostContext, word: HostEvent) -> None:
    try:
        site.agent.send("PUT", f"/v1/event/fire/{HOST_EVENT}", body=pack(word))
    except ApiError as error:
        say(f"cannot say that this host waits: {error}", err=True)


def _has_moved(site: HostContext, attempt: int) -> bool:
    """What came of the attempt for which Consul's server was ended.

    Our agent may know at first only how an earlier one has ended.

    Raises:
        CommandError: Nobody says.
    """
    known_by = time.monotonic() + OUTCOME_S
    while (word := site.word()).phase in HELD or word.edition <= attempt:
        if time.monotonic() > known_by:
            raise CommandError(
                "Nobody says whether the store has moved: `svcmesh migrate status` tells what is "
                "missing. Consul's server on this host stays ended until then"
            )
        time.sleep(LOOK_S)
    return word.phase is CutoverPhase.SVCMESH
