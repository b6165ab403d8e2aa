"""The packages `gossip` and `dnsserver`, used as docs/integrate/libraries.md describes."""

import asyncio
import pydoc
import re
import subprocess
import sys
from pathlib import Path
from typing import get_args

import pytest

import dnsserver
import gossip
from dnsserver import DnsConfig, DnsConfigError, DnsServer, DnsServerError, MemoryDirectory
from gossip import Address, ConfigError, Gossip
from tests.gossip.driver.pool import FAST

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples/libraries"
ANY_PORT = Address("127.0.0.1", 0)


@pytest.mark.parametrize("name", ["member.py", "nameserver.py"])
def test_manual_shows_the_whole_example(name):
    source = (EXAMPLES / name).read_text()
    assert source in (ROOT / "docs/integrate/libraries.md").read_text()
    assert len(source.splitlines()) <= 25


def test_manual_shows_the_current_directory_of_the_sqlite_example():
    manual = (ROOT / "docs/integrate/libraries.md").read_text()
    [excerpt] = [one for one in re.findall(r"(?s)```python\n(.*?)```", manual) if "Sqlite" in one]
    assert excerpt in (EXAMPLES / "sqlite_nameserver.py").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("package", ["gossip", "dnsserver"])
def test_readme_has_a_working_example_and_names_existing_files(package):
    readme = (ROOT / package / "README.md").read_text()
    source, output = re.search(r"(?s)```python\n(.*?)```\s+This prints `(.*?)`", readme).groups()
    printed = subprocess.check_output([sys.executable, "-c", source], text=True, timeout=120)
    assert printed == f"{output}\n"
    files = re.findall(r"`([\w/]+\.py)`", readme)
    assert [name for name in files if not (ROOT / package / name).is_file()] == []


@pytest.mark.parametrize(("package", "name"), [(gossip, "Gossip"), (dnsserver, "DnsServer")])
def test_help_describes_the_public_names(package, name):
    assert set(package.__all__) <= set(dir(package))
    assert f"class {name}(" in pydoc.plaintext.docmodule(package)


def test_every_event_type_is_public():
    assert {kind.__name__ for kind in get_args(gossip.Event)} <= set(gossip.__all__)


@pytest.mark.parametrize(
    ("argument", "value"),
    [
        ("config", gossip.lan()),
        ("name", 1),
        ("bind", "127.0.0.1:0"),
        ("advertise", ("127.0.0.1", 0)),
        ("keyring", bytes(32)),
        ("incarnation", 0),
        ("on_event", asyncio.sleep),
    ],
)
def test_create_names_an_invalid_argument(argument, value):
    arguments = {"config": FAST, "name": "a", "bind": ANY_PORT, argument: value}
    with pytest.raises(ConfigError, match=f"^{argument}: "):
        asyncio.run(Gossip.create(**arguments))


def test_join_accepts_the_address_of_another_pool():
    async def join():
        async with (
            await Gossip.create(FAST, name="a", bind=ANY_PORT) as pool,
            await Gossip.create(FAST, name="b", bind=ANY_PORT) as other,
        ):
            return await pool.join([other.address])

    assert asyncio.run(join()).contacted


@pytest.mark.parametrize("targets", ["0", ANY_PORT, [7946]])
def test_join_needs_a_list_of_strings(targets):
    async def join():
        async with await Gossip.create(FAST, name="a", bind=ANY_PORT) as pool:
            await pool.join(targets)

    with pytest.raises(ConfigError, match=r"^targets: expected"):
        asyncio.run(join())


def test_dns_server_reports_misuse_and_closes_after_its_block():
    async def misuse():
        with pytest.raises(DnsConfigError, match=r"^directory: .* got dict"):
            DnsServer({}, DnsConfig())
        async with DnsServer(MemoryDirectory(), DnsConfig()) as server:
            for addresses in (("127.0.0.1", 0), ["127.0.0.1:0"], [("127.0.0.1", "0")]):
                with pytest.raises(DnsConfigError, match=r"^addresses: expected"):
                    await server.start(addresses)
            await server.start([("127.0.0.1", 0)])
            with pytest.raises(DnsServerError, match="already running"):
                await server.start([("127.0.0.1", 0)])
        assert server.addresses == ()

    asyncio.run(misuse())


@pytest.mark.parametrize("setting", [{"node_ttl_s": "5s"}, {"service_ttl_s": 5}])
def test_ttl_of_the_wrong_type_is_named(setting):
    with pytest.raises(DnsConfigError, match=f"^{next(iter(setting))}: expected"):
        DnsConfig(**setting)


@pytest.mark.parametrize("keys", [bytes(32), ["k" * 32]])
def test_keyring_needs_a_list_of_bytes(keys):
    with pytest.raises(ConfigError, match=r"^keyring: expected a list"):
        gossip.Keyring(keys)
