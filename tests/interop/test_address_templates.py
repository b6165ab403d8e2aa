"""Compares address templates with a real Consul, on hosts that are network namespaces.

Consul has no command that prints a template's result, but it quotes an invalid `client_addr`.
"""

import json
import re
import sys
from urllib.parse import unquote_plus

import pytest

from tests.interop.consul_agent import CONSUL
from tests.interop.interfaces import run_on

pytestmark = pytest.mark.interop


HOSTS = {
    "floating addresses and labels": """
        ip address add 10.255.0.1/30 dev lo
        card eth0 10.1.2.100/32 10.1.2.3/24 fd00:1::3/64 fe80::3/64
        ip address add 10.4.0.3/20 dev eth0 label eth0:1
        card eth1 192.168.7.3/25 100.64.0.3/10
        card eth10 2f00:1::3/48 11.0.0.3/26
        bridge docker0 172.17.0.1/16
        ip route add default via 10.1.2.1
    """,
    "public uplink": """
        card eth0 11.0.0.9/32 11.0.0.3/26
        card eth1 10.1.2.3/24 198.51.100.3/25
        bridge docker0 172.17.0.1/16
        card eth2 10.8.0.3/15
        ip link set eth2 down
        ip route add default via 11.0.0.1
    """,
    "several default routes and a VPN": """
        card eth0 10.4.0.3/20
        card eth1 10.1.2.3/24
        card vpn0 10.8.0.3/15
        ip route add default via 10.4.0.1 metric 200
        ip route add default via 10.1.2.1 metric 100
        ip route add 0.0.0.0/1 via 10.8.0.1
    """,
}

ALL = "GetAllInterfaces"
IPV4 = f'{ALL} | include "type" "IPv4"'
SAME = [
    *("GetPrivateIP", "GetPrivateIPs", "GetPublicIP", "GetPublicIPs"),
    *(f'GetInterfaceIP "{name}"' for name in ("eth0", "eth1", "^eth1$", "eth.*", "lo", "none")),
    *(f'GetInterfaceIPs "{name}"' for name in ("eth1", "lo", "docker|vpn")),
    *(f'{IPV4} | join "{name}" " "' for name in ("name", "network", "size", "type")),
    'GetPrivateInterfaces | include "network" "10.0.0.0/8" | attr "address"',
    f'{ALL} | include "name" "^eth" | include "flags" "forwardable|up" | attr "address"',
    *(
        f'{pipeline} | join "address" " "'
        for pipeline in (
            *(ALL, "GetDefaultInterfaces", "GetPrivateInterfaces", "GetPublicInterfaces"),
            *(
                f'{ALL} | {verb} "{selector}" "{wanted}"'
                for verb in ("include", "exclude")
                for selector, wanted in (
                    ("name", "eth0"),
                    ("address", "^10.*/24$"),
                    ("flags", "loopback"),
                    ("flags", "forwardable"),
                    ("flags", "up|broadcast"),
                    ("flags", "forwardable|up"),
                    ("flags", "global unicast"),
                    ("flags", "link-local unicast"),
                    ("network", "10.0.0.0/13"),
                    ("rfc", "1918"),
                    ("rfc", "6890"),
                    ("size", "24"),
                    ("type", "IPv6"),
                )
            ),
            f'{ALL} | include "network" "172.16.0.0/12|10.0.0.0/8"',
            f'{ALL} | include "network" "10.4.0.0/24|10.1.2.0/24"',
            f'{ALL} | include "RFC" "6598|1918|4193"',
            f'{ALL} | include "type" "IPv6|IPv4"',
            # Consul's order is undefined for ties, and between IPv4 and IPv6 addresses.
            *(
                f'{ALL} | sort "{keys}"'
                for keys in ("type,size,address", "-type,-size,-address", "default,type,address")
            ),
            *(f'{IPV4} | sort "{keys}"' for keys in ("private,-address", "-Name,+address")),
            f'{IPV4} | sort "address" | unique "name"',
            f"{ALL} | offset 1 | limit 2",
            f"{ALL} | offset -2",
        )
    ),
]

DIFFERENT = {
    # Consul finds nothing.
    'GetInterfaceIP "eth0:1"': ("", "10.4.0.3"),
    f'{ALL} | include "network" "10.4.0.0/24" | attr "address"': ("", "10.4.0.3"),
    f'{ALL} | include "address" "^10.4.0.3$" | attr "address"': ("", "10.4.0.3"),
    # Consul's result is unusable, or is not what the template asks for.
    'GetInterfaceIPs "eth0"': (
        "10.4.0.3 10.1.2.3 10.1.2.100 fd00:1::3 fe80::3",
        "10.4.0.3 10.1.2.3 10.1.2.100 fd00:1::3",
    ),
    f'{ALL} | include "flags" "down" | attr "address"': ("127.0.0.1", ""),
    f'{ALL} | exclude "network" "10.0.0.0/8|127.0.0.0/8" | attr "address"': ("127.0.0.1", "::1"),
}
"""The results of Consul and of svcmesh on the first host."""

EXPAND = """
import json, sys
from svcmesh.config.address_templates import expand
from svcmesh.config.interfaces import host_addresses
print(json.dumps([expand("{{" + one + "}}", host_addresses, at="") for one in sys.argv[1:]]))
"""


def results(host: str, templates: list[str], folder) -> dict[str, tuple[str, str]]:
    """Return the results of Consul and of svcmesh for each template."""
    if CONSUL is None:
        pytest.skip("consul is not installed")
    text = ";".join(f"{{{{ {template} | urlquery }}}}" for template in templates)
    (folder / "consul.json").write_text(
        json.dumps({"bind_addr": "127.0.0.1", "data_dir": str(folder), "client_addr": f"<{text}>"})
    )
    done = run_on(host, CONSUL, "validate", str(folder / "consul.json"))
    quoted = re.search(r"invalid ip address: <(.*)>", done.stdout + done.stderr)
    assert quoted, done
    done = run_on(host, sys.executable, "-c", EXPAND, *templates)
    assert done.returncode == 0, done.stderr
    pairs = zip(map(unquote_plus, quoted[1].split(";")), json.loads(done.stdout), strict=True)
    return dict(zip(templates, pairs, strict=True))


@pytest.mark.parametrize("host", HOSTS)
def test_templates_give_the_same_result_as_in_consul(tmp_path, host: str) -> None:
    found = results(HOSTS[host], SAME, tmp_path)
    assert found["GetPrivateIP"][0]
    assert {template: pair for template, pair in found.items() if pair[0] != pair[1]} == {}


def test_known_differences_from_consul(tmp_path) -> None:
    assert results(HOSTS["floating addresses and labels"], [*DIFFERENT], tmp_path) == DIFFERENT
