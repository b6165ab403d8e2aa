"""The options of `provider=` join values, and the commands that replace unsupported providers."""

import json
import shlex
import subprocess
import sys

import jmespath
import pytest

from svcmesh.config.join_sources import Ec2Instances, Pods, parse_join_source
from svcmesh.errors import ConfigError
from svcmesh.migration.host.preflight import from_command_line

TAG = "provider=aws tag_key=role tag_value=server"


def parse(text):
    return parse_join_source(text, at="retry_join")


def suggestion(text):
    """Return the command that the error for `text` suggests, as the agent would run it."""
    with pytest.raises(ConfigError, match="is not built in") as caught:
        parse(text)
    return parse(json.loads(str(caught.value).partition("such as ")[2])).command


def test_aws_defaults_to_private_addresses_in_the_own_region():
    expected = Ec2Instances("role", "server", region="", addr_type="private_v4")
    assert parse(TAG) == parse(f'{TAG} service=ec2 addr_type="" region=""') == expected


def test_aws_accepts_every_option_of_go_discover_for_ec2():
    found = parse(
        'tag_key="a b" provider=aws tag_value=c=d region=r addr_type=public_v6 '
        "access_key_id=id secret_access_key=hunter2 session_token=t== endpoint=http://e"
    )
    assert found == Ec2Instances("a b", "c=d", "r", "public_v6", "id", "hunter2", "t==", "http://e")
    assert "hunter2" not in repr(found)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("provider=aws tag_key=role", "needs tag_key and tag_value"),
        ("provider=aws tag_key= tag_value=server", "needs tag_key and tag_value"),
        (f"{TAG} tag_name=x", "does not support tag_name: it accepts tag_key, tag_value, region"),
        (f"{TAG} tag_key=other", "tag_key is given twice"),
        (f"{TAG} two", "word 4 of a provider= value is not NAME=VALUE"),
        (f"{TAG} addr_type=private", "addr_type is private: expected private_v4, public_v4"),
        (f"{TAG} service=ecs ecs_cluster=c", "supports only service=ec2"),
        (f"{TAG} access_key_id=id", "set both access_key_id and secret_access_key"),
        (f"{TAG} session_token=t", "set both access_key_id and secret_access_key"),
        ("provider=k8s host_network=yes", "host_network is yes: expected true or false"),
    ],
)
def test_invalid_option_is_rejected(text, error):
    with pytest.raises(ConfigError, match=f"^retry_join: .*{error}"):
        parse(text)


def test_aws_without_botocore_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "botocore", None)
    with pytest.raises(ConfigError, match=r"pip install '\.\[aws\]'"):
        parse(TAG)


def test_agent_does_not_import_botocore():
    script = (
        "import sys; from svcmesh.cluster.common.auto_join import parse_join_source;"
        f"parse_join_source({TAG!r}, at='retry_join'); print('botocore' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "False\n"


def test_migration_points_out_the_tag_key_that_consul_hides():
    debug = {"RetryJoinLAN": ["provider=aws tag_key=hidden tag_value=server"]}
    (line,) = from_command_line(debug, (), host_name="db")
    assert '# Replace each "hidden"' in line


@pytest.mark.parametrize(("text", "expected"), [("True", True), ("1", True), ("F", False)])
def test_host_network_is_a_go_boolean(text, expected):
    assert parse(f"provider=k8s host_network={text}") == Pods(host_network=expected)


@pytest.mark.parametrize(
    ("options", "start", "expected"),
    [
        ("tag_name=consul-role tag_value=1", "az network nic list", ["10.0.0.1"]),
        (
            "resource_group=g vm_scale_set=s",
            "az vmss nic list --resource-group=g --vmss-name=s",
            ["10.0.0.1", "10.0.0.2", "10.0.0.3"],
        ),
    ],
)
def test_azure_query_selects_the_addresses_of_network_interfaces(options, start, expected):
    interfaces = [
        {"tags": tags, "ipConfigurations": [{"privateIPAddress": f"10.0.0.{number}"}]}
        for number, tags in enumerate([{"consul-role": "1"}, {"consul-role": "2"}, None], 1)
    ]
    command = suggestion(f"provider=azure {options} subscription_id=mine")
    (query,) = [word.removeprefix("--query=") for word in command if word.startswith("--query")]
    assert shlex.join(command).startswith(start)
    assert "--subscription=mine" in command
    assert jmespath.search(query, interfaces) == expected


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("tag_value=consul", "tags.items=consul"),
        ("label_key=role label_value=server", "labels.role=server"),
        ("tag_value=t label_key=k label_value=v", "tags.items=t AND labels.k=v"),
        ("tag_value=t zone_pattern=us-.*", 'tags.items=t AND zone~"us-.*"'),
    ],
)
def test_gce_filter_has_the_tag_the_label_and_the_zones(options, expected):
    assert f"--filter={expected}" in suggestion(f"provider=gce {options}")


def test_openstack_command_filters_by_the_tag():
    command = suggestion("provider=os tag_key=consul-role tag_value=server")
    assert 'select(.Properties["consul-role"] == "server")' in command[-1]
