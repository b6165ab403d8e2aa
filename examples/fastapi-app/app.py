"""A FastAPI service that registers itself, calls another service and reloads its settings.

    pip install fastapi uvicorn gunicorn
    svcmesh agent -dev
    uvicorn app:app --workers 4                 # or: gunicorn app:app
    python ../client/service.py                 # the `hello` service; start several

    curl localhost:8000/hello
    svcmesh kv put config/shop '{"greeting": "Good morning"}'
    curl localhost:8000/

If the server listens on another port than 8000, set `PORT`, so that the right one is registered.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Annotated

import aiohttp
from fastapi import Depends, FastAPI, HTTPException, Request
from pydantic import BaseModel, Field, ValidationError
from registration import shop_registration

from svcmesh.client import (
    AsyncClient,
    AsyncWatch,
    ClientError,
    Instance,
    KvEntry,
    LeastPending,
    NoInstanceError,
    Picker,
    RequestRefusedError,
)

SETTINGS_KEY = "config/shop"

logger = logging.getLogger("shop")


class Settings(BaseModel):
    greeting: str = "Welcome"
    attempts: int = Field(default=3, ge=1)
    """How many instances of `hello` to try for one request."""


@dataclass
class Resources:
    """The objects that all requests of one worker process share."""

    hello: Picker
    http: aiohttp.ClientSession
    settings: Settings = field(default_factory=Settings)

    def load_settings(self, entry: KvEntry | None) -> None:
        try:
            self.settings = Settings.model_validate_json(entry.value) if entry else Settings()
        except ValidationError as error:
            logger.error("%s is invalid; keeping the previous settings: %s", SETTINGS_KEY, error)


async def reload_settings(watch: AsyncWatch[KvEntry | None], resources: Resources) -> None:
    while True:
        # The watch itself retries while the agent is down. It raises if the token is rejected,
        # and backs off before its next request.
        with suppress(RequestRefusedError):
            async for entry in watch:
                resources.load_settings(entry)
            return


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Start a worker, even while the agent is down: uvicorn exits if a worker fails to start."""
    async with (
        AsyncClient() as client,
        client.picker("hello", LeastPending(), wait=False) as hello,
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=5)) as http,
    ):
        resources = app.state.resources = Resources(hello, http)
        try:
            resources.load_settings(await client.kv.get(SETTINGS_KEY, timeout_s=2))
        except ClientError as error:
            logger.warning("using the default settings until %s is read: %s", SETTINGS_KEY, error)
        reloading = asyncio.create_task(reload_settings(client.kv.watch(SETTINGS_KEY), resources))
        try:
            # Register last, when the worker is ready. All workers share one instance.
            async with client.register(shop_registration(), wait=False):
                yield
        finally:
            reloading.cancel()


def get_resources(request: Request) -> Resources:
    resources: Resources = request.app.state.resources
    return resources


Shared = Annotated[Resources, Depends(get_resources)]

app = FastAPI(lifespan=lifespan)


@app.get("/")
async def greet(shared: Shared) -> dict[str, str]:
    return {"greeting": shared.settings.greeting}


@app.get("/health")
async def health() -> str:
    return "ok"


@app.get("/hello")
async def call_hello(shared: Shared) -> dict[str, str]:
    """Call the `hello` service, and retry on other instances. Retry only idempotent requests."""
    tried: list[Instance] = []
    for _ in range(shared.settings.attempts):
        try:
            with shared.hello.use(avoid=tried) as instance:
                tried.append(instance)
                async with shared.http.get(instance.url("/"), raise_for_status=True) as response:
                    return {"hello": await response.text()}
        except NoInstanceError as error:
            raise HTTPException(503, str(error)) from error
        except (aiohttp.ClientError, TimeoutError) as error:
            logger.warning("call to hello at %s failed: %r", tried[-1].authority, error)
    raise HTTPException(502, "all calls to hello failed")
