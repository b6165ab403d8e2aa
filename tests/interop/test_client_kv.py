"""The client's KV store and shared registrations, against svcmesh and against Consul."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from urllib.request import Request

import pytest

from svcmesh.client import (
    AsyncClient,
    Client,
    ClientConfig,
    DeadlineExceededError,
    HealthStatus,
    KvOp,
    Registration,
    RequestRefusedError,
    ServiceQuery,
    TransactionError,
    WatchConfig,
)
from svcmesh.testing import dev_agent
from tests.interop.processes import (
    PATIENCE_S,
    Child,
    fetch,
    killed_on_exit,
    require_program,
    wait_until,
)
from tests.support.networks import OWN_ADDRESS

pytestmark = pytest.mark.interop

# A watch that polls instead of blocking would time out.
CONFIG = ClientConfig(timeout_s=PATIENCE_S, watch=WatchConfig(wait_s=600, poll_s=600))


@pytest.fixture(scope="module", params=["svcmesh", "consul"])
def address(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    if request.param == "svcmesh":
        with dev_agent(timeout_s=PATIENCE_S) as agent:
            yield agent.address
        return
    command = [require_program("consul"), "agent", "-dev", "-hcl=disable_update_check = true"]
    command += [f"-bind={OWN_ADDRESS}", f"-client={OWN_ADDRESS}"]
    consul = Child(command, tmp_path_factory.mktemp("consul") / "log")
    with killed_on_exit(consul):
        wait_until(lambda: "Synced node info" in consul.output(), what=consul.output)
        yield f"{OWN_ADDRESS}:8500"


@pytest.fixture
def client(address: str) -> Iterator[Client]:
    with Client(address, config=CONFIG) as client:
        yield client


@pytest.mark.parametrize("key", ["plain", "a b/ü?#%2F+", "folder/"])
@pytest.mark.parametrize("value", [b"", bytes(range(256))], ids=["empty", "binary"])
def test_value_is_written_read_and_deleted(client: Client, key: str, value: bytes) -> None:
    assert client.kv.get(key) is None
    assert client.kv.put(key, value, flags=2**64 - 1)
    entry = client.kv.get(key)
    assert (entry.key, entry.value, entry.flags) == (key, value, 2**64 - 1)
    assert client.kv.delete(key)
    assert client.kv.get(key) is None


@pytest.mark.parametrize("key", ["dots/../other", "./other", "other//"])
def test_key_that_is_not_a_clean_path_never_addresses_another_key(client: Client, key: str) -> None:
    client.kv.put("other", "kept")
    client.kv.put("other/", "kept")
    # Consul redirects to the cleaned path, and svcmesh uses the key as it is.
    with suppress(RequestRefusedError):
        assert client.kv.get(key) is None
    with suppress(RequestRefusedError):
        assert next(client.kv.watch(key)) is None
    with suppress(RequestRefusedError):
        client.kv.delete_prefix(key)
    assert len(client.kv.list("other")) == 2


def test_prefix_is_listed_and_deleted(client: Client) -> None:
    for key in ("list/b", "list/a/x", "listing"):
        client.kv.put(key, '"é"')
    found = [(entry.key, entry.text, entry.json()) for entry in client.kv.list("list/")]
    assert found == [("list/a/x", '"é"', "é"), ("list/b", '"é"', "é")]
    client.kv.delete_prefix("list/")
    assert client.kv.list("list/") == ()
    assert "listing" in [entry.key for entry in client.kv.list()]


def test_check_and_set_fails_after_a_change(client: Client) -> None:
    assert client.kv.put("cas", "1", cas=0)
    assert not client.kv.put("cas", "2", cas=0)
    index = client.kv.get("cas").modify_index
    assert client.kv.put("cas", "3", cas=index)
    assert not client.kv.put("cas", "4", cas=index)
    assert not client.kv.delete("cas", cas=index)
    entry = client.kv.get("cas")
    assert entry.text == "3"
    assert client.kv.delete("cas", cas=entry.modify_index)


def test_transaction_applies_all_operations_or_none(client: Client) -> None:
    kv = client.kv
    first = kv.transaction([KvOp.put(f"txn/{name}", name) for name in ("a", "b", "c", "d/1")])
    assert list(first.values()) == list(kv.list("txn/"))
    with pytest.raises(TransactionError) as raised:
        kv.transaction([KvOp.delete("txn/a"), *[KvOp.put("txn/b", "x", cas=0)] * 20])
    assert [position for position, _ in raised.value.errors] == list(range(1, 21))
    assert list(first.values()) == list(kv.list("txn/"))
    index = first["txn/a"].modify_index
    second = kv.transaction(
        [
            KvOp.check("txn/a", index),
            KvOp.check("txn/missing", 0),
            KvOp.delete("txn/c", cas=index),
            KvOp.delete_prefix("txn/d/"),
            KvOp.get("txn/a"),
            KvOp.put("txn/b", "new", cas=index, flags=7),
        ]
    )
    assert list(second.values()) == list(kv.list("txn/"))
    assert kv.transaction([KvOp.get("txn/b")])["txn/b"].text == "new"


def test_oversized_value_is_refused(client: Client) -> None:
    with pytest.raises(RequestRefusedError, match="413"):
        client.kv.put("large", bytes(512 * 1024 + 1))


def test_watch_yields_creation_change_and_deletion(client: Client) -> None:
    watch = client.kv.watch("watched")
    assert next(watch) is None
    client.kv.put("watched-not", "x")
    with pytest.raises(DeadlineExceededError, match="key watched"):
        watch.next(timeout_s=0.2)
    with ThreadPoolExecutor(1) as pool:
        for value in ("1", "2", None, "3"):
            following = pool.submit(watch.next, timeout_s=PATIENCE_S)
            client.kv.put("watched", value) if value else client.kv.delete("watched")
            entry = following.result()
            assert (entry and entry.text) == value


async def test_prefix_watch_yields_all_entries(address: str) -> None:
    async with AsyncClient(address, config=CONFIG) as client:
        watch = client.kv.watch_prefix("tree/")
        assert await anext(watch) == ()
        await client.kv.transaction([KvOp.put("tree/a", "1"), KvOp.put("tree/b", "2")])
        assert [entry.text for entry in await anext(watch)] == ["1", "2"]
        await client.kv.delete("tree/b")
        assert [entry.text for entry in await anext(watch)] == ["1"]
        await client.kv.delete_prefix("tree/")
        assert await anext(watch) == ()


def test_shared_registration_keeps_the_worst_status_and_other_checks(
    address: str, client: Client
) -> None:
    def statuses() -> list[HealthStatus]:
        return [one.status for one in client.instances(ServiceQuery("web", health="any"))]

    web = Registration("web", port=80, checks=[{"CheckID": "extra", "TTL": "1h"}])
    with client.register(web):
        url = f"http://{address.removeprefix('http://')}/v1/agent/check/pass/extra"
        fetch(Request(url, method="PUT"))
        with client.register(web) as second:
            second.set_status("warning")
            wait_until(lambda: statuses() == [HealthStatus.WARNING], what="the status is warning")
        wait_until(lambda: statuses() == [HealthStatus.PASSING], what="the status is passing")
    wait_until(lambda: statuses() == [], what="the service is deregistered")
