"""The exit code of a startup error tells the service manager whether to retry."""

from pathlib import Path

import pytest

from svcmesh.agent.host import notify
from svcmesh.agent.host.startup_error import CONFIG_STATUS, startup_exit_code
from svcmesh.config import load_config
from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError
from svcmesh.net.tls.contexts import TlsMaterial


def startup_error(**flags: str) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        TlsMaterial(tls_settings(load_config({"dev": True} | flags, [])))
    return caught.value


def test_transient_errors_are_retried_and_configuration_errors_are_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(notify.VARIABLE, "/run/notify")
    no_pem = tmp_path / "no.pem"
    no_pem.write_text("-----BEGIN CERTIFICATE-----")
    mistakes = [
        startup_error(bind="10.0.0.300"),
        startup_error(bind='{{ NoSuchFunction "eth0" }}'),
        startup_error(hcl=f'cert_file = "{no_pem}"\nkey_file = "{no_pem}"'),
    ]
    late = [
        startup_error(bind='{{ GetInterfaceIP "late0" }}'),
        startup_error(hcl='cert_file = "/mnt/late/a.pem"\nkey_file = "/mnt/late/a.pem"'),
    ]
    assert [startup_exit_code(one) for one in mistakes] == [CONFIG_STATUS] * 3
    assert [startup_exit_code(one) for one in late] == [1, 1]
    monkeypatch.delenv(notify.VARIABLE)
    assert startup_exit_code(mistakes[0]) == 1
