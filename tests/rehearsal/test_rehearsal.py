"""The steps of the rehearsal, in order. Any can run alone: only the last changes the site.

Uncommitted changes are not part of the package. The hosts' journals are saved beside their
directories in pytest's temporary directory.
"""

import re
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from svcmesh import __version__
from tests.interop.manual import block, quoted
from tests.interop.packaged_cluster import Host
from tests.interop.processes import require_program, wait_until
from tests.interop.releases import UPGRADED_RELEASE, debian_package
from tests.interop.repetition import repeating
from tests.rehearsal import recovery
from tests.rehearsal.site import HASTE, WITHIN_S, Site, secret_in, write

pytestmark = [pytest.mark.rehearsal, pytest.mark.filterwarnings("ignore::ResourceWarning")]

PAGES_AFTER_S = 60 / HASTE + 10
"""An outage that lasts this long raises a critical alert."""


@pytest.fixture(scope="module")
def packages(request: pytest.FixtureRequest) -> Path:
    return request.config.cache.mkdir("debian-packages")


@pytest.fixture(scope="module")
def site(
    request: pytest.FixtureRequest, packages: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    for program in "curl", "haproxy", "prometheus":
        require_program(program)
    upgrade = test_upgrade_from_the_previous_release.__name__
    starts_old = any(item.name == upgrade for item in request.session.items)
    # Build both now, because the site's network namespace cannot reach the package index.
    current = debian_package("HEAD", packages)
    package = debian_package(UPGRADED_RELEASE, packages) if starts_old else current
    with ExitStack() as stack:
        site = Site(stack, tmp_path_factory.mktemp("site"), package, packages)
        stack.enter_context(repeating([site.request]))
        site.wait_until_quiet()
        yield site


def upgrade(site: Site) -> None:
    site.admin(quoted("upgrading.md", "svcmesh snapshot save backup.snap"))
    for host in site.hosts:
        site.install(host)
        site.wait_until_servers_are_healthy()
    members = [line.split() for line in site.admin("svcmesh members").splitlines()[1:]]
    assert [row[4] for row in members if row[2] != "left"] == [__version__] * len(site.hosts)


def join(site: Site, name: str, role: str) -> Host:
    host = site.boot(name)
    site.install(host)
    create = quoted("deployment.md", "svcmesh join-token create -role=client")
    token = site.admin(create.replace("client", role)).strip()
    flag = "-server" if role == "server" else ""
    host.machine.shell(f"SVCMESH_JOIN_TOKEN={token} svcmesh init -join={site.s1.address} {flag}")
    return host


# -- routine procedures: no request fails, and nothing pages ---------------------------------------


def test_upgrade_from_the_previous_release(site: Site, packages: Path) -> None:
    site.package = debian_package("HEAD", packages)
    with site.routine():
        upgrade(site)


def test_rolling_deployment(site: Site) -> None:
    with site.routine():
        for host in site.s3, site.w1:
            site.restart(host, "web", 8000)


def test_canary_and_blue_green_switch_on_shared_hosts(site: Site) -> None:
    hosts = site.s3, site.w1
    prepare, switch = block("routing-recipes.md", "-target=green.web").splitlines()
    canary = quoted("routing-recipes.md", "svcmesh routing set -target=canary.web=5 -target=web=95")
    with site.routine():
        site.admin(prepare)
        for host in hosts:
            site.deploy(host, "web", 8001, tag="green", unit="green")
        site.wait_for_traffic("blue on s3", "blue on w1")
        site.admin(f"{canary.replace('canary', 'green')} web")
        site.admin(switch)
        site.wait_for_traffic("green on s3", "green on w1")
        site.admin(prepare)
        site.wait_for_traffic("blue on s3", "blue on w1")
        for host in hosts:
            host.machine.shell("systemctl stop green")
        site.admin(quoted("routing-recipes.md", "svcmesh routing delete web"))


def test_maintenance_with_a_restart_of_the_service(site: Site) -> None:
    enable, disable = block("services.md", "maint -enable").replace("n1", "w1").splitlines()
    with site.routine():
        for instance in "web-8000", "db-8002":
            site.admin(enable.replace("=web", f"={instance}"))
        site.wait_for_traffic("blue on s3")
        first = len(site.responses)
        site.w1.machine.shell("touch /srv/web.broken /srv/db.broken; systemctl restart web db")
        time.sleep(PAGES_AFTER_S)
        site.w1.machine.shell("rm /srv/*.broken; sleep 5")
        assert {*site.responses[first:]} == {"blue on s3"}
        for instance in "web-8000", "db-8002":
            site.admin(disable.replace("=web", f"={instance}"))


def test_reboot_of_a_host_with_an_only_instance(site: Site) -> None:
    # A container that really rebooted would lose its file system.
    with site.routine():
        site.w1.machine.shell("systemctl stop web db svcmesh")
        site.set_connected(site.w1, is_connected=False)
        time.sleep(PAGES_AFTER_S)
        site.set_connected(site.w1, is_connected=True)
        site.w1.machine.shell("systemctl start svcmesh web db")


def test_gossip_key_rotation(site: Site) -> None:
    file = "/etc/svcmesh.d/svcmesh.hcl"
    commands = {
        "encrypt": quoted("security.md", "svcmesh keyring -rotate"),
        "encrypt_wan": quoted("security.md", "svcmesh keyring -rotate -wan"),
    }
    with site.routine():
        for setting, command in commands.items():
            old = site.admin(rf"""sed -n 's/^{setting} *= *"\(.*\)".*/\1/p' {file}""").strip()
            new = site.admin(f"{command} 2>/dev/null").strip()
            for host in site.hosts:
                host.machine.shell(f"sed -i 's|{old}|{new}|' {file}")
            listed = site.admin("svcmesh keyring -list")
            assert (old in listed, new in listed) == (False, True)


def test_token_rotation(site: Site) -> None:
    file = "/etc/prometheus/svcmesh.token"
    with site.routine():
        old = site.lb.machine.shell(f"svcmesh acl token read -self -token-file={file}")
        (accessor,) = re.findall(r"^AccessorID: +(\S+)", old, re.MULTILINE)
        clone = quoted("acl.md", "svcmesh acl token clone -accessor-id=ACCESSOR")
        write(site.lb, file, secret_in(site.admin(clone.replace("ACCESSOR", accessor))))
        site.admin(f"svcmesh acl token delete -accessor-id={accessor}")


def test_ca_rotation(site: Site) -> None:

    def trust(certificates: str) -> None:
        for host in site.hosts:
            write(host, "/etc/svcmesh.d/tls/ca.pem", certificates)
            site.admin("svcmesh reload", host)
        write(site.lb, "/etc/prometheus/svcmesh-ca.pem", certificates)

    with site.routine():
        site.admin(f"mkdir /root/ca; cd /root/ca; {quoted('tls.md', 'svcmesh tls ca create')}")
        new, key = (site.admin(f"cat /root/ca/consul-agent-ca{end}.pem") for end in ("", "-key"))
        trust(site.ca_certificate() + new)
        for server in site.servers:
            write(server, "/consul-agent-ca-key.pem", key, "600")
            site.admin(f"{block('tls.md', 'install -o svcmesh')}svcmesh reload", server)
        trust(new)


def test_backups_and_trial_restore(site: Site) -> None:
    with site.routine():
        site.admin("svcmesh kv put rehearsal saved")
        for server in site.servers:
            write(server, "/etc/default/svcmesh-snapshot", f"CONSUL_HTTP_TOKEN={site.token}", "600")
        enable = quoted("backup-recovery.md", "systemctl enable --now svcmesh-snapshot")
        site.s1.machine.shell(enable)
        backups = recovery.file_on(site.s1, "/var/backups/svcmesh")
        wait_until(lambda: any(backups.glob("*.snap")), what="a backup", within_s=WITHIN_S)
        spare = site.boot("spare", is_connected=False)
        site.install(spare)
        shutil.copy(next(backups.glob("*.snap")), recovery.file_on(spare, "/root/backup.snap"))
        recovery.copy_backup(site, "svcmesh-etc.tar", to=spare)
        script = block("backup-recovery.md", "PRODUCTION_TOKEN").replace("KEY", "rehearsal")
        script = script.replace("PRODUCTION_TOKEN", site.token)
        assert spare.machine.shell(f"cd /root; {script}").endswith("saved\n")
        checksums = block("backup-recovery.md", "sha256sum")
        assert spare.machine.shell(checksums) == site.servers[-1].machine.shell(checksums)
        spare.machine.shell("systemctl stop svcmesh")


def test_adding_and_removing_a_client(site: Site) -> None:
    with site.routine():
        host = join(site, "w2", "client")
        site.deploy(host, "web", 8000, tag="blue")
        site.wait_for_traffic("blue on s3", "blue on w1", "blue on w2")
        site.admin("systemctl stop web; svcmesh leave", host)


def test_replacing_a_server(site: Site) -> None:
    old = site.servers[1]
    with site.routine():
        new = join(site, "s4", "server")
        site.servers.append(new)
        site.enable_scraping(new)
        site.admin(quoted("cluster-operations.md", "svcmesh leave"), old)
        site.servers.remove(old)
        moved = f"sed -i 's/\"{old.address}\\b/\"{new.address}/'"
        for host in site.hosts:
            site.admin(f"{moved} /etc/svcmesh.d/svcmesh.hcl; svcmesh reload", host)
        site.lb.machine.shell(
            f"{moved} /etc/prometheus/prometheus.yml; systemctl kill -s HUP monitor"
        )


def test_final_rolling_upgrade(site: Site) -> None:
    """Reinstall the package. The restarts end the connections that hid an incomplete rotation."""
    with site.routine():
        upgrade(site)


# -- failures: each pages until it is repaired, and doctor names the cause -------------------------


def test_failure_of_a_check(site: Site) -> None:
    site.w1.machine.shell("touch /srv/db.broken")
    site.assert_pages("SvcmeshServiceOutage", "db is down: 500 ")
    site.w1.machine.shell("rm /srv/db.broken")
    site.wait_until_quiet()


def test_failure_of_a_process(site: Site) -> None:
    site.w1.machine.shell("""
        mkdir /run/systemd/system/db.service.d
        printf '[Service]\\nRestart=no\\n' >/run/systemd/system/db.service.d/once.conf
        systemctl daemon-reload && systemctl kill -s KILL db
    """)
    site.assert_pages("SvcmeshServiceOutage", "db is down: .* connection refused")
    site.restart(site.w1, "db", 8002, drains=False)
    site.wait_until_quiet()


def test_failure_of_a_host(site: Site) -> None:
    site.set_connected(site.w1, is_connected=False)
    site.assert_pages("SvcmeshServiceOutage", "w1 does not answer, taking down db")
    site.set_connected(site.w1, is_connected=True)
    site.wait_until_quiet()


def test_failure_of_the_quorum(site: Site) -> None:
    for server in site.servers[1:]:
        site.set_connected(server, is_connected=False)
    site.assert_pages("SvcmeshNoLeader", r".* leader, because it has lost s\d, s\d")
    for server in site.servers[1:]:
        site.set_connected(server, is_connected=True)
    site.wait_until_quiet()


def test_failure_of_a_routing_policy(site: Site) -> None:
    site.admin("svcmesh routing set -force -target=gren.web web")
    site.assert_pages("SvcmeshServiceOutage", "Routing policy web has no answer.* gren.web")
    site.admin("svcmesh routing delete web")
    site.wait_until_quiet()


def test_failure_of_the_dns_token(site: Site) -> None:
    update = "svcmesh acl token update -accessor-id=anonymous -policy-name="
    site.admin("""svcmesh acl policy create -name=other -rules='key "a" { policy = "read" }'""")
    site.admin(f"{update}other")
    site.assert_pages("SvcmeshServiceOutage", ".*ACLs")
    site.admin(f"{update}discovery")
    site.wait_until_quiet()


def test_failure_of_all_scrapes_is_not_reported_as_a_missing_leader(site: Site) -> None:
    site.admin("mkdir /root/other; cd /root/other; svcmesh tls ca create")
    file = "/etc/prometheus/svcmesh-ca.pem"
    write(site.lb, file, site.admin("cat /root/other/consul-agent-ca.pem"))
    site.assert_pages("SvcmeshNoServerScraped")
    assert "SvcmeshNoLeader" not in site.pages()
    write(site.lb, file, site.ca_certificate())
    site.wait_until_quiet()


# -- the loss of all servers: no lookup fails, and everything works afterward ----------------------


def test_recovery_from_the_loss_of_all_servers(site: Site) -> None:
    far, lost = recovery.add_datacenter(site), site.servers
    reader = secret_in(site.admin("svcmesh acl token create -service-identity=db"))
    roots = recovery.api(site.w1, "connect/ca/roots", reader)["ActiveRootID"]
    site.admin("svcmesh kv put disaster survived; svcmesh routing set -target=gone.db data")
    new = site.boot("r1")
    site.install(new)
    recovery.copy_backup(site, "backup.snap", "svcmesh-etc.tar", to=new)
    site.admin("svcmesh routing set -target=db data")

    local, remote = ("db.service", "data.service"), "api.service.dc2"
    with recovery.no_failed_lookup(
        *((host, name, site.w1) for host in site.clients for name in local),
        *((host, remote, far) for host in site.clients),
        (far, "db.service.dc1", site.w1),
    ):
        for server in lost:
            site.set_connected(server, is_connected=False)
        for server in lost:
            server.machine.shell("systemctl stop svcmesh")
        recovery.repeat(site, site.w1, "svcmesh doctor | grep -e -restore")
        recovery.restore_and_connect(site, new, lost=lost, remote=far)
        site.s1, site.servers = new, [new]
        for host in *site.clients, far:
            read = "svcmesh kv get -datacenter=dc1 disaster"
            assert recovery.repeat(site, host, read) == "survived\n"
        site.servers += [join(site, name, "server") for name in ("r2", "r3")]
        recovery.delete_agent_tokens(site, lost=lost)
        recovery.enable_backups_and_monitoring(site, lost=lost)

    site.w1.machine.shell("systemctl restart svcmesh")
    recovery.repeat(site, site.w1, "svcmesh kv put disaster over")
    assert recovery.api(site.w1, "connect/ca/roots", reader)["ActiveRootID"] == roots
    assert recovery.api(site.w1, "agent/connect/ca/leaf/db", reader)["Service"] == "db"
    site.wait_for_traffic("blue on w1")
    wait_until(lambda: not site.pages(), what=site.first_line_of_doctor, within_s=WITHIN_S)
