"""The `kubernetes` block."""

import pytest

from svcmesh.agent.settings import local_settings
from svcmesh.config import AgentConfig, load_config
from svcmesh.errors import ConfigError

VALID = 'cluster = "east" server = "https://api.test"'


@pytest.fixture(autouse=True)
def outside_a_pod(monkeypatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)


def configured(block: str, *more: str) -> AgentConfig:
    hcl = [f"kubernetes {{ {block} }}", *more]
    return load_config({"hcl": hcl, "data-dir": "/var/lib/svcmesh", "bind": "127.0.0.1"}, [])


@pytest.mark.parametrize(("host", "url"), [("10.96.0.1", "10.96.0.1"), ("fd00::1", "[fd00::1]")])
def test_server_defaults_to_the_environment_of_a_pod(monkeypatch, host: str, url: str) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", host)
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    settings = configured('cluster = "East"').kubernetes
    assert (settings.cluster, settings.server) == ("east", f"https://{url}:443")
    given = configured('cluster = "east" server = "https://proxy.test/east/"').kubernetes
    assert given.server == "https://proxy.test/east"


@pytest.mark.parametrize(
    ("block", "message"),
    [
        ('cluster = "east"', "requires kubernetes.server"),
        ('cluster = "a.b" server = "https://api.test"', "kubernetes.cluster: expected a DNS label"),
        (VALID + ' namespaces = ["*"]', "kubernetes.namespaces: expected a DNS label"),
        (VALID + ' max_stale = "-1s"', "kubernetes.max_stale"),
        ('server = "https://api.test"', "kubernetes.server has no effect without"),
        ('namespaces = ["shop"]', "kubernetes.namespaces has no effect without"),
        ('allow_namespaces = ["shop"]', "kubernetes.allow_namespaces has no effect without"),
        (VALID + ' allow_namespaces = ["*"]', "kubernetes.allow_namespaces: expected a DNS label"),
        (VALID + ' allow_namespaces = ["A"] namespaces = ["a", "b"]', '"b" is not in kubernetes'),
        *(
            (f'cluster = "east" server = "{url}"', "kubernetes.server: expected https://")
            for url in ("http://a", "a:443", "https://", "https://a:x", "https://u:secret@a")
        ),
    ],
)
def test_invalid_setting_is_named(block: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        configured(block)
    assert "secret" not in str(caught.value)


def test_cluster_is_rejected_in_coexistence_mode() -> None:
    with pytest.raises(ConfigError, match="coexistence mode"):
        configured(VALID, 'consul { servers = ["10.0.0.1"] }')


def test_ids_are_reserved_only_on_an_agent_with_a_cluster() -> None:
    assert local_settings(configured(VALID)).reserved_id_prefix == "k8s:"
    assert local_settings(configured("")).reserved_id_prefix == ""
