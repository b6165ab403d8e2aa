"""`svcmesh keyring -rotate`: when it refuses, and which changes it has sent by then."""

import pytest

from cli.client import Client
from cli.commands import key_rotation
from tests.cli.conftest import Run, StubApi

KEYRING, MEMBERS = "/v1/operator/keyring", "/v1/agent/members"
ALIVE = [{"Name": "a", "Status": 1}, {"Name": "b", "Status": 1}, {"Name": "left", "Status": 3}]
FAILED = {"Name": "off", "Status": 4}
ROTATED = ["POST new", "PUT new", "DELETE old"]
UNDONE = ["POST new", "DELETE new"]
OLD, BOTH, OTHER = {"old": 2}, {"old": 2, "new": 2}, {"other": 2}


@pytest.fixture(autouse=True)
def _pool(api: StubApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_rotation, "generate_key", lambda: "new")
    api.answer(MEMBERS, ALIVE)
    api.answer("/v1/catalog/datacenters", ["dc1"])


def rings(lan: dict[str, int], wan: dict[str, int]) -> list[dict[str, object]]:
    return [{"WAN": True, "Keys": wan, "NumNodes": 2}, {"WAN": False, "Keys": lan, "NumNodes": 2}]


def serve_keys(api: StubApi, before: object, installed: object) -> None:
    """Queue the responses to the first two lists, the installation, another list and the rest."""
    for response in before, before, "", installed, "":
        api.then(KEYRING, response)


def changes(api: StubApi) -> list[str]:
    return [f"{one.method} {one.body['Key']}" for one in api.requests if one.method != "GET"]


@pytest.mark.parametrize(
    ("flags", "before", "installed"),
    [
        ([], rings(OLD, OTHER), rings(BOTH, OTHER)),
        ([], rings(OLD, OLD), rings(BOTH, BOTH)),
        (["-wan"], rings(OTHER, OLD), rings(OTHER, BOTH)),
    ],
    ids=["lan", "shared", "wan"],
)
def test_rotation_prints_only_the_new_key(run: Run, api: StubApi, flags, before, installed) -> None:
    serve_keys(api, before, installed)
    result = run("keyring", "-rotate", *flags)
    assert (result.status, result.out, changes(api)) == (0, "new\n", ROTATED)
    assert "need the new key to return: left\n" in result.err
    assert f"write the new key to {'encrypt_wan' if flags else 'encrypt'} on" in result.err
    both_pools, *others = (one for one in api.requests if one.path.startswith(KEYRING))
    assert both_pools.path == f"{KEYRING}?partial="
    for one in others:
        assert ("wan=1" in one.path) == bool(flags)
        assert ("local-only" in one.path) == (one.method == "GET" and not flags)


@pytest.mark.parametrize(
    ("members", "status", "headers", "text"),
    [
        ([*ALIVE, FAILED], 200, {}, "would be locked out: off\n"),
        (ALIVE[:1], 200, {}, "cannot see"),
        (ALIVE, 200, {"X-Consul-Results-Filtered-By-ACLs": "true"}, "cannot see"),
        ("Permission denied", 403, {}, "cannot see"),
    ],
)
@pytest.mark.parametrize("is_forced", [False, True])
def test_failed_or_hidden_members_need_force(
    run: Run, api: StubApi, members, status, headers, text, is_forced
) -> None:
    serve_keys(api, rings(OLD, OTHER), rings(BOTH, OTHER))
    api.answer(MEMBERS, members, status=status)
    api.headers = headers
    result = run("keyring", "-rotate", f"-force={is_forced}")
    expected = (0, False, ROTATED) if is_forced else (1, True, [])
    assert (result.status, text in result.err, changes(api)) == expected


def test_member_that_fails_during_the_installation_undoes_it(run: Run, api: StubApi) -> None:
    serve_keys(api, rings(OLD, OTHER), rings(BOTH, OTHER))
    api.then(MEMBERS, [*ALIVE, FAILED])
    assert (run("keyring", "-rotate").status, changes(api)) == (1, UNDONE)


@pytest.mark.parametrize(
    ("before", "installed", "sent"),
    [
        (OLD | {"third": 2}, BOTH, []),
        ({"old": 1}, BOTH, []),
        (OLD, BOTH | {"third": 1}, UNDONE),
        (OLD, {"old": 2, "new": 1}, UNDONE),
        (OLD, {"third": 2, "new": 2}, UNDONE),
    ],
)
def test_unexpected_keys_stop_even_a_forced_rotation(run, api, before, installed, sent) -> None:
    serve_keys(api, rings(before, OTHER), rings(installed, OTHER))
    result = run("keyring", "-rotate", "-force")
    assert (result.status, result.out, changes(api)) == (1, "", sent)
    assert "If no rotation is running, run -list" in result.err


@pytest.mark.parametrize(
    ("datacenters", "headers", "flags", "text"),
    [
        (["dc1", "dc2"], {}, [], "all datacenters need the same new key"),
        (["dc1"], {"X-Svcmesh-Incomplete": "true"}, [], "cannot tell yet"),
        (["dc1"], {}, ["-wan"], "Omit -wan"),
    ],
)
def test_shared_key_is_refused_unless_both_pools_of_the_only_datacenter_change(
    run: Run, api: StubApi, datacenters, headers, flags, text
) -> None:
    serve_keys(api, rings(OLD, OLD), rings(BOTH, BOTH))
    api.answer("/v1/catalog/datacenters", datacenters)
    api.headers = headers
    result = run("keyring", "-rotate", "-force", *flags)
    assert (result.status, text in result.err, changes(api)) == (1, True, [])


def test_rotation_says_so_if_it_leaves_the_wan_key(run: Run, api: StubApi) -> None:
    serve_keys(api, rings(OLD, OTHER), rings(BOTH, OTHER))
    api.headers = {"X-Svcmesh-Note": "only the LAN pool was changed"}
    assert "use -rotate -wan" in run("keyring", "-rotate").err


def test_wan_pool_must_exist(run: Run, api: StubApi) -> None:
    api.answer(KEYRING, rings(OLD, OTHER)[1:])
    assert "there is no WAN pool" in run("keyring", "-rotate", "-wan").err


@pytest.mark.parametrize("is_wan", [False, True])
def test_new_key_stays_if_some_members_may_use_it(run: Run, api: StubApi, is_wan) -> None:
    before, installed = (rings(*(keys, OTHER)[:: -1 if is_wan else 1]) for keys in (OLD, BOTH))
    for response in before, before, "", installed:
        api.then(KEYRING, response)
    api.then(KEYRING, "1/2 nodes reported success", status=500)
    result = run("keyring", "-rotate", f"-wan={is_wan}")
    assert (result.status, changes(api)) == (1, ["POST new", "PUT new"])
    assert ("each with -wan" in result.err) is is_wan
    assert "The rotation is unfinished" in result.err


@pytest.mark.parametrize("is_undone", [False, True])
def test_failed_installation_says_that_the_key_is_unchanged(run, api, is_undone) -> None:
    for _ in range(2):
        api.then(KEYRING, rings(OLD, OTHER))
    api.then(KEYRING, "b: no response\n\n", status=500)
    api.then(KEYRING, "", status=200 if is_undone else 500)
    result = run("keyring", "-rotate")
    assert (result.status, changes(api)) == (1, UNDONE)
    assert "the key was not replaced, because a request failed: b: no response\n" in result.err
    assert ("may also have the unused new one" in result.err) is not is_undone


@pytest.mark.parametrize(
    ("key", "sent", "text"),
    [("new", UNDONE, "still uses the old key"), ("old", ROTATED, "The rotation is unfinished")],
)
def test_interruption_says_what_state_the_keys_are_in(run, api, monkeypatch, key, sent, text):
    serve_keys(api, rings(OLD, OTHER), rings(BOTH, OTHER))
    exchange, keys = Client.exchange, [key]

    def interrupted_once(client, method, path, query=(), body=None):
        response = exchange(client, method, path, query, body)
        if body and [body["Key"]] == keys:
            keys.clear()
            raise KeyboardInterrupt
        return response

    monkeypatch.setattr(Client, "exchange", interrupted_once)
    assert (text in run("keyring", "-rotate").err, changes(api)) == (True, sent)


def test_wan_rotation_waits_until_the_server_knows_all_datacenters(run, api) -> None:
    serve_keys(api, rings(OTHER, OLD), rings(OTHER, BOTH))
    api.headers = {"X-Svcmesh-Incomplete": "true"}
    result = run("keyring", "-rotate", "-wan")
    assert (result.status, "cannot tell yet" in result.err, changes(api)) == (1, True, [])


def test_wan_rotation_names_the_failed_server_that_keeps_the_datacenters_unknown(run, api) -> None:
    api.answer(KEYRING, rings(OTHER, OLD))
    api.answer(MEMBERS, [*ALIVE, FAILED])
    api.answer("/v1/catalog/datacenters", ["dc1"])
    api.headers = {"X-Svcmesh-Incomplete": "true"}
    assert f"locked out: {FAILED['Name']}" in run("keyring", "-rotate", "-wan").err


@pytest.mark.parametrize("is_wan", [False, True])
def test_failed_members_are_those_of_the_rotated_pool(run, api, is_wan) -> None:
    before = rings(OTHER, OLD) if is_wan else rings(OLD, OTHER)
    api.answer(KEYRING, before)
    api.answer(MEMBERS, [*ALIVE, FAILED])
    assert ("force-leave -wan" in run("keyring", "-rotate", f"-wan={is_wan}").err) is is_wan
    assert (f"{MEMBERS}?unlisted=&wan=1" in api.paths()) is is_wan
    assert api.paths()[0] == f"{KEYRING}?partial="


def test_lan_rotation_does_not_need_the_list_of_datacenters(run, api) -> None:
    serve_keys(api, rings(OLD, OTHER), rings(BOTH, OTHER))
    api.headers = {"X-Svcmesh-Incomplete": "true"}
    assert run("keyring", "-rotate").status == 0
