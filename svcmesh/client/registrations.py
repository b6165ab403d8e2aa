"""Service registrations that are kept alive by heartbeats while their context is open.

`RegistrationState` schedules registration and heartbeats:

| state        | action    | result                | next state                                   |
|--------------|-----------|-----------------------|----------------------------------------------|
| unregistered | register  | success               | registered; heartbeat within 1/3 of the TTL  |
|              |           | no response, rejected | unregistered; retry with backoff             |
| registered   | heartbeat | success               | registered; heartbeat within 1/3 of the TTL  |
|              |           | rejected              | unregistered; register again immediately     |
|              |           | no response           | registered; retry with backoff               |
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

HEARTBEATS_PER_TTL: Final = 3
"""Two heartbeats can be lost before the agent marks the service critical."""

HEARTBEAT_S_MAX: Final = 5.0
"""Maximum heartbeat interval, which bounds the time to notice a lost registration."""

RETRY_S_MIN: Final = 0.25
RETRY_S_MAX: Final = 5.0


@dataclass(frozen=True, slots=True)
class Registration:
    """The definition of a service instance to register with the agent."""

    name: str
    _: KW_ONLY
    id: str = ""
    """Service ID, unique on the agent. Defaults to `NAME-PORT`, or the name if there is no port."""
    port: int = 0
    address: str = ""
    """Service address. If empty, the node's address is used."""
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = field(default_factory=dict)
    weights: tuple[int, int] | None = None
    """Load balancing weights for the passing and the warning status."""
    ttl_s: float | None = 15.0
    """TTL of the heartbeat check: the agent marks the service critical after this long without a
    heartbeat. If None, there is no such check, only `checks` determine the service's health, and
    the service stays until it is deregistered.
    """
    deregister_after_s: float | None = 600.0
    """How long the TTL check can be critical before the agent deregisters the service.

    The agent's minimum is one minute. None disables this.
    """
    checks: Sequence[Mapping[str, object]] = ()
    """Additional health check definitions, in the format of the agent's HTTP API."""
    stays: bool = False
    """Leave the service registered on exit, so that it turns critical when its TTL expires."""

    def __post_init__(self) -> None:
        if not self.name:
            raise ValueError("service name must not be empty")
        if self.ttl_s is not None and self.ttl_s < 1:
            raise ValueError("ttl_s must be at least 1 second")

    @property
    def service_id(self) -> str:
        """`id` if it is set, otherwise an ID derived from the name and port."""
        return self.id or (f"{self.name}-{self.port}" if self.port else self.name)

    @property
    def check_id(self) -> str:
        """The ID of the TTL check that heartbeats update."""
        return f"service:{self.service_id}"

    @property
    def sign_s(self) -> float:
        """The interval between heartbeats, in seconds."""
        return (
            HEARTBEAT_S_MAX
            if self.ttl_s is None
            else min(HEARTBEAT_S_MAX, self.ttl_s / HEARTBEATS_PER_TTL)
        )

    def body(self, status: str, output: str) -> dict[str, object]:
        """Return the `/v1/agent/service/register` request body.

        `status` and `output` become the status and notes of the TTL check.
        """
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
    """Tracks whether a service is registered, and when its next request to the agent is due."""

    def __init__(self, heartbeat_s: float, *, now: float, rng: Random) -> None:
        self.is_registered = False
        self.due_at = now
        self._heartbeat_s, self._rng = heartbeat_s, rng
        self._failures = 0

    def handle_done(self, *, now: float) -> None:
        """Record a successful registration or heartbeat, and schedule the next heartbeat."""
        self.is_registered = True
        self._failures = 0
        self.due_at = now + self._heartbeat_s * self._rng.uniform(0.9, 1.0)

    def handle_forgotten(self, *, now: float) -> None:
        """Record that the agent lost the registration, and schedule a new one immediately."""
        self.is_registered = False
        self.due_at = now

    def handle_failure(self, *, now: float) -> None:
        """Schedule a retry with backoff after a failed registration or heartbeat."""
        self._failures += 1
        pause_s = retry_pause_s(
            self._failures, least_s=RETRY_S_MIN, most_s=RETRY_S_MAX, rng=self._rng
        )
        self.due_at = now + min(pause_s, self._heartbeat_s)


class ServiceRegistration:
    """Async context manager that registers a service, sends heartbeats and deregisters on exit.

    If `Registration.stays` is set, the service is not deregistered. If the agent restarts and loses
    the registration, the service is registered again. Each object can be entered only once.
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
        """The error from the last request to the agent, or None if it succeeded."""
        self._transport, self._waits = transport, waits
        self._timeout_s, self._rng = timeout_s, rng
        self._status, self._output = HealthStatus.PASSING, ""
        self._state: RegistrationState | None = None
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_registered(self) -> bool:
        """Whether the service is registered, according to the agent's last response."""
        return self._state is not None and self._state.is_registered

    async def __aenter__(self) -> "ServiceRegistration":
        """Register the service and start sending heartbeats.

        If `waits` is false, return immediately and register in the background.

        Raises:
            ClientError: `waits` is true and registration failed. No heartbeat task is started.
        """
        assert self._task is None, "a ServiceRegistration can be entered only once"
        now = asyncio.get_running_loop().time()
        self._state = RegistrationState(self.registration.sign_s, now=now, rng=self._rng)
        if self._waits:
            await self._register()
        self._task = asyncio.create_task(
            self._keep_registered(self._state),
            name=f"svcmesh: keep {self.registration.service_id} registered",
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stop sending heartbeats, and deregister the service.

        If `Registration.stays` is set, heartbeats still stop but the service stays registered. A
        failure to deregister is only logged. In both cases the TTL check, if there is one, then
        expires.
        """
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
        except RequestRefusedError as rejection:
            # Usually the agent lost the service, or another client deregistered it.
            logger.info("agent rejected deregistration of service %s: %s", service_id, rejection)
        except ClientError as failure:
            logger.warning("cannot deregister service %s: %s", service_id, failure)

    async def set_status(self, status: HealthStatus, output: str = "") -> None:
        """Set the status and output of the service's TTL check.

        The update is sent in the background, immediately or once the agent is reachable.

        Raises:
            ValueError: The registration has no TTL, or `status` is `MAINTENANCE`.
        """
        if self.registration.ttl_s is None:
            raise ValueError("cannot set the status of a registration without a TTL")
        if status is HealthStatus.MAINTENANCE:
            raise ValueError("cannot set status to maintenance; use the agent's maintenance mode")
        self._status, self._output = status, output
        self._changed.set()

    async def _keep_registered(self, state: RegistrationState) -> None:
        clock = asyncio.get_running_loop().time
        with suppress(ClientClosedError):
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(state.due_at):
                        await self._changed.wait()
                self._changed.clear()
                try:
                    await (self._send_heartbeat() if state.is_registered else self._register())
                except ClientClosedError:
                    raise
                except RequestRefusedError as error:
                    if state.is_registered:
                        logger.warning(
                            "heartbeat rejected; registering service %s again: %s",
                            self.registration.service_id,
                            error,
                        )
                        state.handle_forgotten(now=clock())
                    else:
                        self._record_failure(error)
                        state.handle_failure(now=clock())
                except ClientError as error:
                    self._record_failure(error)
                    state.handle_failure(now=clock())

    def _record_failure(self, error: ClientError) -> None:
        if self.failure is None:
            logger.warning(
                "cannot keep service %s registered, retrying: %s",
                self.registration.service_id,
                error,
            )
        self.failure = error

    async def _register(self) -> None:
        await self._transport.put(
            "/v1/agent/service/register",
            self.registration.body(self._status.value, self._output),
            timeout_s=self._timeout_s,
        )
        self._handle_done()

    async def _send_heartbeat(self) -> None:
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
