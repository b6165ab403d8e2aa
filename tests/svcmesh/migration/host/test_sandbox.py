import pytest

from svcmesh.config import load_config
from svcmesh.migration.host.sandbox import sandbox_risks

BASE = 'data_dir = "/opt/consul" bind_addr = "10.0.0.1" enable_local_script_checks = true'
SCRIPT = 'args = ["pgrep", "shopd"] interval = "10s"'


@pytest.mark.parametrize(
    ("text", "subjects"),
    [
        ('check { name = "a" ttl = "10s" } log_file = "/var/log/svcmesh/"', []),
        (f'service {{ name = "shop" check {{ {SCRIPT} }} }}', ['check "service:shop"']),
        (f'check {{ name = "db" docker_container_id = "db" {SCRIPT} }}', ['check "db"']),
        ('watches = [{type = "nodes", args = ["/bin/reload"]}]', ['watch handler "/bin/reload"']),
        ('log_file = "/var/log/consul/" pid_file = "/run/consul.pid"', ["log_file", "pid_file"]),
        ('addresses { http = "unix:///tmp/consul.sock" }', ["addresses.http"]),
        ('ca_file = "/home/ops/ca.pem"', ["ca_file"]),
        ("ports { dns = 53 }", ["ports.dns"]),
    ],
)
def test_settings_that_the_sandbox_can_break_are_named(text: str, subjects: list[str]) -> None:
    config = load_config({"hcl": [f"{BASE} {text}"]}, [])
    assert [one.partition(": ")[0] for one in sandbox_risks(config, ())] == subjects
