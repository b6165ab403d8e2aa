"""Python client library for service discovery, registration, load balancing and locks.

Use `AsyncClient` with asyncio and `Client` with threads. The library talks to a svcmesh or Consul
agent over HTTP and does not import the agent's code.
"""

from svcmesh.client.asynchronous import AsyncClient, ClientConfig
from svcmesh.client.errors import (
    AgentUnreachableError,
    BadAnswerError,
    ClientClosedError,
    ClientError,
    DeadlineExceededError,
    InvalidResponseError,
    LockConflictError,
    LockLostError,
    NoInstanceError,
    RequestRefusedError,
)
from svcmesh.client.instances import Health, HealthStatus, Instance, ServiceQuery
from svcmesh.client.lock_lease import LockConfig
from svcmesh.client.locks import Lock
from svcmesh.client.picking import Freshness, InstanceStats, Picker, PickerConfig, Standing
from svcmesh.client.policies import LeastPending, Nearest, Policy, RandomChoice, RoundRobin
from svcmesh.client.prepared_queries import PreparedQuery, QueryOutcome
from svcmesh.client.registrations import Registration, ServiceRegistration
from svcmesh.client.synchronous import Client, HeldLock, RegisteredService, Watch
from svcmesh.client.watches import ServiceWatch, WatchConfig
from svcmesh.errors import SvcmeshError
from svcmesh.net.api_connection import AccessError, TlsFiles

__all__ = [
    "AccessError",
    "AgentUnreachableError",
    "AsyncClient",
    "BadAnswerError",
    "Client",
    "ClientClosedError",
    "ClientConfig",
    "ClientError",
    "DeadlineExceededError",
    "Freshness",
    "Health",
    "HealthStatus",
    "HeldLock",
    "Instance",
    "InstanceStats",
    "InvalidResponseError",
    "LeastPending",
    "Lock",
    "LockConfig",
    "LockConflictError",
    "LockLostError",
    "Nearest",
    "NoInstanceError",
    "Picker",
    "PickerConfig",
    "Policy",
    "PreparedQuery",
    "QueryOutcome",
    "RandomChoice",
    "RegisteredService",
    "Registration",
    "RequestRefusedError",
    "RoundRobin",
    "ServiceQuery",
    "ServiceRegistration",
    "ServiceWatch",
    "Standing",
    "SvcmeshError",
    "TlsFiles",
    "Watch",
    "WatchConfig",
]
