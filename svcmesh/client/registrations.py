"""Registrations that are kept alive as long as their context lasts.

`RegistrationState` says when to register, and when to give a sign of life:

| state        | due action | answer                | then                                      |
|--------------|------------|-----------------------|-------------------------------------------|
| unregistered | register   | done                  | registered, next sign of life in a third  |
|              |            | none, or refused      | unregistered, after a growing pause       |
| registered   | sign       | done                  | registered, next sign in a third          |
|              |            | the agent forgot it   | unregistered, register at once            |
|              |            | none                  | registered, after a growing pause         |
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from random import Random
from typing import Final

from svcmesh.client.errors import ClientClosedError, ClientError, RequestRefusedError
from svcmesh.client.instances import HealthStatus
from svcmesh.client.transport import Transport
from svcmesh.client.watches import retry_pause_s
from svcmesh.lib.golang.urls import path_segment

logger = logging.getLogger("svcmesh.client")

SIGNS_PER_TTL: Final = 3
"""Two signs of life may be lost before the agent takes the service for dead."""

SIGN_S_MAX: Final = 5.0
"""An agent that came back without our registration is noticed within this time."""

RETRY_S_MIN: Final = 0.25
RETRY_S_MAX: Final = 5.0


@dataclass(frozen=True, slots=True)
class Registration:
    """What is registered."""

    name: str
    _: KW_ONLY
    id: str = ""
    """Of the instance, once on its agent. Empty: the name, with the port when there is one."""
    port: int = 0
    address: str = ""
    """Empty: the node's."""
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = field(default_factory=dict)
    weights: tuple[int, int] | None = None
    """Shares when passing and when warning."""
    ttl_s: float | None = 15.0
    """The agent takes the service for dead when it has heard nothing for this long. None: it
    stays until it is deregistered, with what `checks` say of its health."""
    deregister_after_s: float | None = 600.0
    """How long a service that is not heard of stays registered; the agent's least is a minute."""
    checks: Sequence[Mapping[str, object]] = ()
    """Further checks, as the agent's API takes them."""
    stays: bool = False
    """Whether it is left registered at the end, so that the end of its TTL tells of it."""

    def __post_init__(self) -> None:
        """Check the fields."""
        if not self.name:
            raise ValueError("a service needs a name")
        if self.ttl_s is not None and self.ttl_s < 1:
            raise ValueError("ttl_s is at least a second")

    @property
    def service_id(self) -> str:
        """The id, given or made."""
        return self.id or (f"{self.name}-{self.port}" if self.port else self.name)

    @property
    def check_id(self) -> str:
        """Of the check that our signs of life feed."""
        return f"service:{self.service_id}"

    @property
    def sign_s(self) -> float:
        """Time between two signs of life."""
        return SIGN_S_MAX if self.ttl_s is None else min(SIGN_S_MAX, self.ttl_s / SIGNS_PER_TTL)

    def body(self, status: str, output: str) -> dict[str, object]:
        """The body of `/v1/agent/service/register`, with the current state of the check."""
        checks = [dict(check) for check in self.checks]
        if self.ttl_s is not None:
            ttl: dict[str, object] = {
                "CheckID": self.check_id,
                "Name": f"Service '{self.name}' says that it is well",
                "TTL": f"{self.ttl_s:g}s",
                "Status": status,
                "Notes": output,
            }
            if self.deregister_after_s is not None:
                ttl["DeregisterCriticalServiceAfter"] = f"{self.deregister_after_s:g}s"
            checks.insert(0, ttl)
        body: dict[str, object] = {
            "ID": self.service_id,
            "Name": self.name,
            "Port": self.port,
            "Address": self.address,
            "Tags": list(self.tags),
            "Meta": dict(self.meta),
            "Checks": checks,
        }
        if self.weights is not None:
            body["Weights"] = {"Passing": self.weights[0], "Warning": self.weights[1]}
        return body


class RegistrationState:
    """Whether the agent knows the service, and when to do something about it."""

    def __init__(self, sign_s: float, *, now: float, rng: Random) -> None:
        self.is_registered = False
        self.due_at = now
        self._sign_s, self._rng = sign_s, rng
        self._failures = 0

    def handle_done(self, *, now: float) -> None:
        """The agent has taken the registration, or the sign of life."""
        self.is_registered = True
        self._failures = 0
        self.due_at = now + self._sign_s * self._rng.uniform(0.9, 1.0)

    def handle_forgotten(self, *, now: float) -> None:
        """The agent does not know what we registered."""
        self.is_registered = False
        self.due_at = now

    def handle_failure(self, *, now: float) -> None:
        """There was no answer, or the registration was refused."""
        self._failures += 1
        pause_s = retry_pause_s(
            self._failures, least_s=RETRY_S_MIN, most_s=RETRY_S_MAX, rng=self._rng
        )
        self.due_at = now + min(pause_s, self._sign_s)


class ServiceRegistration:
    """Registers on entering, says regularly that the service lives, deregisters on leaving.

    One that `stays` is left behind. An agent that comes back without the registration gets it
    again. Used once.
    """

    def __init__(
        self,
        transport: Transport,
        registration: Registration,
        *,
        waits: bool,
        timeout_s: float,
        rng: Random,
    ) -> None:
        self.registration = registration
        self.failure: ClientError | None = None
        """Why the agent could not be told last time; None while all is well."""
        self._transport, self._waits = transport, waits
        self._timeout_s, self._rng = timeout_s, rng
        self._status, self._output = HealthStatus.PASSING, ""
        self._state: RegistrationState | None = None
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_registered(self) -> bool:
        """Whether the agent has it, as far as is known."""
        return self._state is not None and self._state.is_registered

    async def __aenter__(self) -> "ServiceRegistration":
        """Register.

        Raises:
            ClientError: The agent cannot be told. Nothing is left behind.
        """
        assert self._task is None, "a registration is used once"
        now = asyncio.get_running_loop().time()
        self._state = RegistrationState(self.registration.sign_s, now=now, rng=self._rng)
        if self._waits:
            await self._register()
        self._task = asyncio.create_task(
            self._keep(self._state), name=f"svcmesh: keep {self.registration.service_id} registered"
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        """Deregister. When the agent cannot be told, the end of the TTL does the rest."""
        assert self._task is not None
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task
        if self.registration.stays:
            return
        service_id = self.registration.service_id
        try:
            await self._transport.put(
                f"/v1/agent/service/deregister/{path_segment(service_id)}",
                timeout_s=self._timeout_s,
            )
        except RequestRefusedError as refusal:
            # Forgotten by the agent, or taken away by somebody else: gone in any case.
            logger.info("deregistering %s: %s", service_id, refusal)
        except ClientError as failure:
            logger.warning("%s is not deregistered: %s", service_id, failure)

    async def set_status(self, status: HealthStatus, output: str = "") -> None:
        """Say how the service is from now on; the agent is told at once, or when it is back.

        Raises:
            ValueError: The registration has no TTL, or `status` is not for services to say.
        """
        if self.registration.ttl_s is None:
            raise ValueError("a registration without a TTL has no status of its own")
        if status is HealthStatus.MAINTENANCE:
            raise ValueError("maintenance is the agent's to begin and end")
        self._status, self._output = status, output
        self._changed.set()

    async def _keep(self, state: RegistrationState) -> None:
        clock = asyncio.get_running_loop().time
        with suppress(ClientClosedError):
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(state.due_at):
                        await self._changed.wait()
                self._changed.clear()
                try:
                    await (self._sign() if state.is_registered else self._register())
                except ClientClosedError:
                    raise
                except RequestRefusedError as error:
                    if state.is_registered:
                        logger.warning(
                            "registering %s again: %s", self.registration.service_id, error
                        )
                        state.handle_forgotten(now=clock())
                    else:
                        self._note(error)
                        state.handle_failure(now=clock())
                except ClientError as error:
                    self._note(error)
                    state.handle_failure(now=clock())

    def _note(self, error: ClientError) -> None:
        if self.failure is None:
            logger.warning("keeping %s registered: %s", self.registration.service_id, error)
        self.failure = error

    async def _register(self) -> None:
        await self._transport.put(
            "/v1/agent/service/register",
            self.registration.body(self._status.value, self._output),
            timeout_s=self._timeout_s,
        )
        self._handle_done()

    async def _sign(self) -> None:
        if self.registration.ttl_s is None:
            service_id = path_segment(self.registration.service_id)
            await self._transport.get(f"/v1/agent/service/{service_id}", timeout_s=self._timeout_s)
        else:
            await self._transport.put(
                f"/v1/agent/check/update/{path_segment(self.registration.check_id)}",
                {"Status": self._status.value, "Output": self._output},
                timeout_s=self._timeout_s,
            )
        self._handle_done()

    def _handle_done(self) -> None:
        assert self._state is not None
        self.failure = None
        self._state.handle_done(now=asyncio.get_running_loop().time())
