"""EC2 auto-join with a fake botocore. `tests/interop/test_aws.py` uses the real one."""

import sys
from types import SimpleNamespace
from unittest.mock import Mock, call

import msgspec
import pytest

from svcmesh.cluster.common.ec2 import DiscoveryError, find_addresses
from svcmesh.config.join_sources import Ec2Instances

INSTANCE = {
    "PrivateIpAddress": "10.0.0.1",
    "PublicIpAddress": "192.0.2.1",
    "NetworkInterfaces": [{"Ipv6Addresses": [{"Ipv6Address": "2001:db8::1"}]}],
}


@pytest.fixture
def aws(monkeypatch):
    botocore, settings, instances = Mock(), {}, [INSTANCE, {}]
    for module in "session", "utils", "config":
        monkeypatch.setitem(sys.modules, f"botocore.{module}", botocore)
    monkeypatch.delenv("AWS_REGION", raising=False)
    session, zone = botocore.Session(), botocore.IMDSRegionProvider().provide
    zone.return_value = "us-west-2-lax-1"
    session.get_config_variable, session.set_config_variable = settings.get, settings.__setitem__
    session.get_credentials.return_value = SimpleNamespace(
        secret_key="role-key", token="role-token"
    )
    pages = session.create_client().get_paginator().paginate
    pages.return_value = [{"Reservations": [{"Instances": instances}]}]
    return SimpleNamespace(session=session, settings=settings, instances=instances, zone=zone)


def found(**options):
    return find_addresses(msgspec.structs.asdict(Ec2Instances("role", "server", **options)))


@pytest.mark.parametrize(
    ("kind", "address"),
    [("private_v4", "10.0.0.1"), ("public_v4", "192.0.2.1"), ("public_v6", "2001:db8::1")],
)
def test_only_addresses_of_the_requested_type_are_returned(aws, kind, address):
    assert found(addr_type=kind) == [address]


@pytest.mark.parametrize(
    ("instances", "text"), [([], "no running instance"), ([{}], "has a private_v4 address")]
)
def test_empty_result_is_an_error(aws, instances, text):
    aws.instances[:] = instances
    with pytest.raises(DiscoveryError, match=text):
        found()


def test_region_comes_from_the_option_the_instance_the_environment_or_the_profile(aws, monkeypatch):
    def region(profile="profile", **options):
        aws.settings["region"] = profile
        found(**options)
        return aws.settings["region"]

    monkeypatch.setenv("AWS_REGION", "environment")
    assert (region(region="option"), region()) == ("option", "us-west-2")
    aws.zone.return_value = None
    assert region() == "environment"
    monkeypatch.delenv("AWS_REGION")
    assert region() == "profile"
    with pytest.raises(DiscoveryError, match="add region="):
        region(profile=None)


@pytest.mark.parametrize(
    ("options", "credentials"),
    [
        ({}, []),
        ({"access_key_id": "id", "secret_access_key": "key"}, [call("id", "key", None)]),
        (
            {"access_key_id": "id", "secret_access_key": "key", "session_token": "t"},
            [call("id", "key", "t")],
        ),
    ],
)
def test_configured_key_replaces_the_default_credentials(aws, options, credentials):
    found(**options)
    assert aws.session.set_credentials.mock_calls == credentials


def test_missing_credentials_are_an_error(aws):
    aws.session.get_credentials.return_value = None
    with pytest.raises(DiscoveryError, match="found no credentials"):
        found()


def test_error_contains_no_secret(aws):
    aws.session.create_client.side_effect = ValueError("sent my-key my-token role-key role-token")
    with pytest.raises(DiscoveryError, match=r"^sent hidden hidden hidden hidden$"):
        found(secret_access_key="my-key", session_token="my-token\n")


@pytest.mark.parametrize("configured", [None, "/custom.pem"])
def test_host_cas_are_trusted_unless_a_bundle_is_configured(aws, monkeypatch, configured):
    monkeypatch.setenv("SSL_CERT_FILE", __file__)
    aws.settings["ca_bundle"] = configured
    found()
    assert aws.settings["ca_bundle"] == (configured or __file__)


@pytest.mark.parametrize("endpoint", ["", "https://ec2.example"])
def test_clients_use_the_configured_or_regional_endpoint_with_the_agents_timeouts(aws, endpoint):
    found(endpoint=endpoint)
    aws.session.create_client.assert_called_with("ec2", endpoint_url=endpoint or None)
    aws.session.set_default_client_config.assert_called_once()
    assert aws.settings["sts_regional_endpoints"] == "regional"
