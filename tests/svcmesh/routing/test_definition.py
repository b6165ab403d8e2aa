"""The limits of a routing policy's fields and names."""

import pytest

from svcmesh.catalog.records import (
    ROUTING_LIST_MAX,
    ROUTING_MIN_HEALTHY_MAX,
    ROUTING_NAME_LETTERS_MAX,
    ROUTING_WEIGHT_MAX,
)
from svcmesh.routing.definition import PolicyError, parse_policy, reject_domains
from svcmesh.routing.names import Target, is_valid_name, split_name


@pytest.mark.parametrize(
    ("field", "value_of", "highest"),
    [
        ("NearestN", int, ROUTING_LIST_MAX),
        ("MinHealthy", int, ROUTING_MIN_HEALTHY_MAX),
        ("Failover", lambda count: count * ["a"], ROUTING_LIST_MAX),
        ("Targets", lambda count: count * [{"Name": "a"}], ROUTING_LIST_MAX),
        ("Targets", lambda weight: [{"Name": "a", "Weight": weight}], ROUTING_WEIGHT_MAX),
    ],
)
def test_highest_value_is_accepted_and_the_next_is_not(field, value_of, highest):
    assert parse_policy("web", {field: value_of(highest)}).id == "web"
    with pytest.raises(PolicyError, match=f"{field}.*{highest}"):
        parse_policy("web", {field: value_of(highest + 1)})


def test_weight_may_be_omitted_but_not_null():
    assert parse_policy("web", {"Targets": [{"Name": "a"}]}).targets[0].weight == 1
    with pytest.raises(PolicyError, match="got null"):
        parse_policy("web", {"Targets": [{"Name": "a", "Weight": None}]})


def test_length_of_a_name_is_limited():
    longest = (ROUTING_NAME_LETTERS_MAX * "a.")[: ROUTING_NAME_LETTERS_MAX - 1] + "a"
    assert is_valid_name(longest)
    assert not is_valid_name(longest + "a")


def test_names_are_case_insensitive():
    assert split_name("V2.Web.SERVICE.DC2") == Target("web", "v2", "dc2")
    policy = parse_policy("Web", {"Name": "WEB", "Failover": ["DB"]})
    assert (policy.id, policy.targets[0].name, policy.failover) == ("web", "web", ("db",))


def test_only_a_dns_domain_is_rejected_as_a_datacenter():
    policy = parse_policy("web", {"Failover": ["web.service.dc2"]})
    reject_domains(policy, ["consul"])
    with pytest.raises(PolicyError, match="without the DNS domain"):
        reject_domains(policy, ["consul", "dc2"])


def test_service_is_an_ordinary_tag_unless_a_service_name_precedes_it():
    assert split_name("service.web") == Target("web", "service")
    assert split_name("v1.2.web") == Target("web", "v1.2")
