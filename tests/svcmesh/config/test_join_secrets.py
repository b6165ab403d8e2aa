"""Credentials in join settings are never displayed."""

import pytest

from svcmesh.api.debug_config import debug_config
from svcmesh.config.join_sources import parse_join_source, without_secrets
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.errors import ConfigError
from tests.svcmesh.api.fakes import config

JOIN_SETTINGS = ["retry_join", "retry_join_wan", "start_join", "start_join_wan"]


@pytest.mark.parametrize("path", JOIN_SETTINGS)
def test_program_arguments_are_hidden_in_the_api_and_in_reload_messages(path: str) -> None:
    loaded = config(hcl=[f'server = true {path} = ["exec=list --token hunter2", "10.0.0.1"]'])
    [setting] = [one for one in SETTINGS if one.path == path]
    for shown in (
        str(debug_config(loaded, node_id="", version="")),
        setting.show(loaded.values[path]),
    ):
        assert "hunter2" not in shown
        assert "exec=list hidden" in shown
        assert "10.0.0.1" in shown


@pytest.mark.parametrize(
    "text",
    [
        "exec=list 'hunter2",
        "provider=aws secret_access_key='hunter2",
        "provider=aws secret_access_key= hunter2",
        "provider=aws session_token= AQo/hunter2=",
        "provider=aws tag_key=a tag_value=b secret_access_key=hunter2",
        "provider=azure secret_access_key=hunter2",
        "secret_access_key=hunter2",
        '"provider=aws tag_key=a tag_value=b secret_access_key=hunter2"',
        '"provider=aws tag_key=a tag_value=b secret_access_key=hunter2',
        '"provider=os password=hunter2"',
        "provider=aws,tag_key=a,tag_value=b,secret_access_key=hunter2",
        "provider=aws,secret_access_key='hunter2",
        "provider=aws tag_key=a tag_value=b addr_type=public_v4,secret_access_key=hunter2",
    ],
)
def test_error_for_a_malformed_value_hides_its_secrets(text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_join_source(text, at="retry_join")
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("provider", ["provider=aws", '"provider=aws"', 'provider="aws"'])
def test_options_are_hidden_however_the_provider_is_quoted(provider: str) -> None:
    assert without_secrets(f"{provider} secret_access_key=hunter2") == "provider=aws hidden"


@pytest.mark.parametrize("text", ["exec=list", "provider=k8s namespace=mesh", "host:8301"])
def test_value_without_secrets_is_shown_in_full(text: str) -> None:
    assert without_secrets(text) == text
