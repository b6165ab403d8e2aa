"""The exit code of a startup error tells the service manager whether to retry."""

from pathlib import Path

import pytest

from svcmesh.agent import notify
from svcmesh.agent.startup_error import CONFIG_STATUS, refusal_status
from svcmesh.config import load_config
from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError
from svcmesh.net.tls.contexts import TlsMaterial


def refusal(**flags: str) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        TlsMaterial(tls_settings(load_config({"dev": True} | flags, [])))
    return caught.value


def test_what_a_host_may_still_get_is_tried_again_and_a_mistake_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(notify.VARIABLE, "/run/notify")
    no_pem = tmp_path / "no.pem"
    no_pem.write_text("-----BEGIN CERTIFICATE-----")
    mistakes = [
        refusal(bind="10.0.0.300"),
        refusal(bind='{{ NoSuchFunction "eth0" }}'),
        refusal(hcl=f'cert_file = "{no_pem}"\nkey_file = "{no_pem}"'),
    ]
    late = [
        refusal(bind='{{ GetInterfaceIP "late0" }}'),
        refusal(hcl='cert_file = "/mnt/late/a.pem"\nkey_file = "/mnt/late/a.pem"'),
    ]
    assert [refusal_status(one) for one in mistakes] == [CONFIG_STATUS] * 3
    assert [refusal_status(one) for one in late] == [1, 1]
    monkeypatch.delenv(notify.VARIABLE)
    assert refusal_status(mistakes[0]) == 1
