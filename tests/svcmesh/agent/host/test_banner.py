import pytest

from svcmesh.agent.host.banner import first_steps
from svcmesh.config import load_config


@pytest.mark.parametrize(
    ("flags", "steps"),
    [
        (
            {},
            [
                "http://127.0.0.1:8500/ui/",
                "svcmesh members",
                "dig @127.0.0.1 -p 8600 consul.service.consul",
            ],
        ),
        (
            {"client": "::", "http-port": "80", "dns-port": "53", "domain": "test."},
            [
                "http://[::1]:80/ui/",
                "svcmesh members -http-addr=http://[::1]:80",
                "dig @::1 -p 53 consul.service.test",
            ],
        ),
        ({"hcl": ["ui_config { enabled = false }"], "dns-port": "-1"}, ["svcmesh members"]),
        ({"http-port": "-1", "dns-port": "-1"}, []),
    ],
)
def test_first_steps_use_the_configured_listeners(flags: dict, steps: list[str]) -> None:
    config = load_config({"dev": True, **flags}, ())
    assert [text for _, text in first_steps(config)] == steps
