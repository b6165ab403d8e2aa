"""`svcmesh init -forward-dns` on hosts with different settings of systemd-resolved."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from cli.commands.init import resolved
from cli.errors import CommandError
from svcmesh.config import load_config
from tests.cli.conftest import Run

CONFIG = load_config({"data-dir": "/data", "bind": "127.0.0.1"}, [])
MAIN = "etc/systemd/resolved.conf"
VENDOR = "usr/lib/systemd/resolved.conf.d/10-vendor.conf"
LAST = "run/systemd/resolved.conf.d/zz.conf"
FALLBACK = {MAIN: "[Resolve]\nFallbackDNS=10.0.0.9"}
NETWORKD, MANAGED = "run/systemd/netif/links/2", "run/systemd/resolve/netif/2"
UPLINKS = {"run/systemd/resolve/resolv.conf": "nameserver 10.0.0.8\n"}


class Host:
    def __init__(self, root: Path) -> None:
        self.root, self.drop_in = root, root / resolved.DROP_IN
        self.version, self.restart_status = 246, 0

    def systemctl(self, command: str, *_: str) -> SimpleNamespace:
        status = self.restart_status if command == "restart" else 0
        return SimpleNamespace(returncode=status, stdout=f"systemd {self.version} (x)", stderr="")

    def write(self, files: dict[str, str]) -> None:
        for name, content in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(content)


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host(tmp_path)
    monkeypatch.setattr(resolved, "ROOT", tmp_path)
    monkeypatch.setattr(resolved, "is_running", lambda: True)
    monkeypatch.setattr(resolved, "systemctl", host.systemctl)
    return host


@pytest.mark.parametrize(
    ("files", "error"),
    [
        ({MAIN: "[Resolve]\r\n DNS = \\\r\n# x\r\n 10.0.0.9"}, f"{MAIN} sets DNS=10.0.0.9"),
        ({VENDOR: "[Resolve]\nDNS=10.0.0.9"}, f"{VENDOR} sets DNS=10.0.0.9"),
        ({LAST: "[Resolve]\nDNS="}, f"{LAST} clears DNS="),
        ({MAIN: "[Resolve]\nDomains=~."}, f"{MAIN} sets Domains=~."),
        ({MAIN: "[Resolve]\nDNSOverTLS=yes"}, "DNSOverTLS=yes"),
        ({MAIN: "[Resolve]\nDNSStubListener=no"}, "DNSStubListener=no"),
        ({LAST: "[Resolve]\nDNSSEC=true"}, "DNSSEC=true"),
        (FALLBACK, f"FallbackDNS=10.0.0.9 in .*{MAIN}"),
        (FALLBACK | {NETWORKD: "DNS=\n"}, "FallbackDNS="),
        (FALLBACK | {NETWORKD: "DNS=10.0.0.8\nROUTE_DOMAINS=vpn"}, "FallbackDNS="),
        (FALLBACK | {MANAGED: "SERVERS=10.0.0.8\nDEFAULT_ROUTE=no"}, "FallbackDNS="),
        (UPLINKS, "the default of FallbackDNS="),
        ({"etc/resolv.conf": "nameserver 10.0.0.9"}, "bypass systemd-resolved"),
    ],
)
def test_host_on_which_names_would_not_resolve_is_refused(
    host: Host, files: dict[str, str], error: str
) -> None:
    host.write(files)
    with pytest.raises(CommandError, match=error):
        resolved.forward_dns(CONFIG)
    assert not host.drop_in.exists()


@pytest.mark.parametrize(
    "files",
    [
        {MAIN: "[Resolve]\n#DNS=10.0.0.9\nDNSSEC=yes\n[Other]\nDNS=10.0.0.9"},
        {MAIN: "[Resolve]\nDNS=10.0.0.9", VENDOR: "[Resolve]\nDNS="},
        {VENDOR: "[Resolve]\nDNS=10.0.0.9", VENDOR.replace("usr/lib", "etc"): ""},
        {LAST: "[Resolve]\nDNS=127.0.0.1:8600\nDomains=~consul"},
        {resolved.DROP_IN: "[Resolve]\nDNS=127.0.0.2:8600"},
        FALLBACK | {NETWORKD: "DNS=10.0.0.8\nDOMAINS=corp"},
        FALLBACK | {MANAGED: "SERVERS=10.0.0.8\nDOMAINS=~corp ~."},
        UPLINKS | {NETWORKD: "DNS=10.0.0.8", "etc/resolv.conf": "nameserver 127.0.0.53"},
    ],
)
def test_host_without_other_global_servers_gets_the_drop_in(
    host: Host, files: dict[str, str]
) -> None:
    host.write(files)
    resolved.forward_dns(CONFIG)
    assert host.drop_in.read_text() == (
        "[Resolve]\nDNS=127.0.0.1:8600\nDomains=~svcmesh ~consul\nDNSSEC=no\n"
    )


def test_systemd_without_ports_in_dns_is_refused(host: Host) -> None:
    host.version = 245
    with pytest.raises(CommandError, match="systemd 245 does not accept a port"):
        resolved.forward_dns(CONFIG)


def test_failed_restart_removes_the_drop_in(host: Host) -> None:
    host.restart_status = 1
    with pytest.raises(CommandError, match="Fix systemd-resolved"):
        resolved.forward_dns(CONFIG)
    assert not host.drop_in.exists()


def test_error_precedes_all_changes_and_names_a_harmful_drop_in(host: Host, run: Run) -> None:
    host.write({MAIN: "[Resolve]\nDNS=10.0.0.9", resolved.DROP_IN: ""})
    etc, data = host.root / "config", host.root / "data"
    result = run("init", "-forward-dns", "-node=n1", f"-config-dir={etc}", f"-data-dir={data}")
    assert f"Delete {host.drop_in}" in result.err
    assert (result.status, etc.exists(), data.exists()) == (1, False, False)
