"""Tests that the web UI shows every field of a record, and changes only the edited ones."""

import json

import pytest

from tests.interop.processes import wait_until
from tests.interop.web_ui import agent, browser, enter, field, open_tab, proxy, readable, reload
from tests.svcmesh.api.secured import METHOD

__all__ = ["agent", "browser", "open_tab", "proxy"]

pytestmark = pytest.mark.interop

GRANTS = {
    "Policies": [{"Name": "global-management"}],
    "ServiceIdentities": [{"ServiceName": "cart", "Datacenters": ["east", "west"]}],
    "NodeIdentities": [{"NodeName": "host-7", "Datacenter": "north"}],
    "TemplatedPolicies": [
        {"TemplateName": "builtin/nomad-server"},
        {
            "TemplateName": "builtin/service",
            "TemplateVariables": {"name": "billing"},
            "Datacenters": ["south"],
        },
    ],
}
ACL_RECORDS = {
    "token": ("tokens", {**GRANTS, "Roles": [{"Name": "linked"}], "ExpirationTTL": "2h"}),
    "role": ("roles", {"Name": "operators", **GRANTS}),
    "policy": ("policies", {"Name": "ops", "Rules": 'acl = "read"', "Datacenters": ["east"]}),
    "auth-method": (
        "auth-methods",
        METHOD
        | {"Name": "sso", "DisplayName": "Single sign-on", "TokenLocality": "global"}
        | {"MaxTokenTTL": "1h30m0s"},
    ),
    "binding-rule": (
        "binding-rules",
        {
            "AuthMethod": "linked",
            "BindType": "templated-policy",
            "BindName": "builtin/service",
            "BindVars": {"name": "billing"},
            "Selector": "value.team == ops",
        },
    ),
}
"""Each kind's path in the UI, and a record with every field set."""
QUERY = {
    "Name": "geo-",
    "Template": {"Type": "name_prefix_match", "Regexp": "^geo-(.*)$", "RemoveEmptyTags": True},
    "Service": {
        "Service": "search",
        "Failover": {"NearestN": 37, "Datacenters": ["east", "west"]},
        "OnlyPassing": True,
        "IgnoreCheckIDs": ["disk-space"],
        "Near": "_agent",
        "Tags": ["has space", "blue"],
        "NodeMeta": {"rack": "r7"},
        "ServiceMeta": {"canary": ""},
        "Connect": True,
    },
    "DNS": {"TTL": "1500ms"},
}
VERSIONS = ("Hash", "ModifyIndex")


@pytest.fixture(scope="module", autouse=True)
def _linked_records(agent):
    agent.put("acl/role", Name="linked")
    config = METHOD["Config"] | {"ClaimMappings": {"team": "team"}}
    agent.put("acl/auth-method", **METHOD | {"Name": "linked", "Config": config})


def texts_in(value, name=""):
    """Yield what a page must contain to show `value`. A flag is shown by its name."""
    if isinstance(value, dict):
        for key, each in value.items():
            yield from [key] if name.endswith("Meta") else []
            yield from texts_in(each, key)
    elif isinstance(value, list):
        for each in value:
            yield from texts_in(each)
    else:
        yield name if value is True else str(value)


def hidden_texts(page, record):
    menus = page.run("[...document.querySelectorAll('select')].map((one) => one.value).join()")
    text = (readable(page) + menus).replace("\\n", "\n")  # A public key is shown as JSON.
    return [one for one in texts_in(record) if one not in text]


def without(record, *names):
    return {name: value for name, value in record.items() if name not in names}


def create_query(agent, body):
    return json.loads(agent.raw("query", json.dumps(body).encode(), "POST"))["ID"]


def save(page):
    page.click("Save")
    wait_until(lambda: page.text("output") == "Saved", what=page.text)


def clear(page, label):
    page.run(f"{field(label)}.select()")
    page.press("Backspace")


@pytest.mark.parametrize("kind", ACL_RECORDS)
def test_acl_form_shows_every_field_and_saves_only_the_edit(agent, open_tab, kind):
    folder, fields = ACL_RECORDS[kind]
    created = agent.put(f"acl/{kind}", **fields | {"Description": " padded "})
    id_ = created.get("AccessorID") or created.get("ID") or created["Name"]
    before = agent.get(f"acl/{kind}/{id_}")
    page = open_tab(f"dc1/acls/{folder}/{id_}", "Description")
    assert hidden_texts(page, without(fields, "ExpirationTTL")) == []
    assert "Read-only" not in page.text()
    enter(page, "Description", "edited")
    save(page)
    after = agent.get(f"acl/{kind}/{id_}")
    assert without(after, *VERSIONS) == without(before, *VERSIONS) | {"Description": "edited"}


def test_query_form_shows_every_field_and_saves_only_the_edit(agent, open_tab):
    fields = QUERY | {"Session": agent.put("session/create")["ID"]}
    secret = agent.token_with('service "search" { policy = "read" }')["SecretID"]
    id_ = create_query(agent, fields | {"Token": secret})
    (before,) = agent.get(f"query/{id_}")
    page = open_tab(f"dc1/queries/{id_}", "Read-only", "set, but not shown")
    assert hidden_texts(page, fields) == ["OnlyPassing"]  # Its checkbox has a label.
    assert secret not in readable(page)
    enter(page, "Tags", "green")
    enter(page, "Name", "near-")
    page.click("Save")
    page.wait_for("Queries", selector="h1")
    (after,) = agent.get(f"query/{id_}")
    assert without(after, *VERSIONS) == without(before, *VERSIONS) | {"Name": "near-"}


def test_instance_page_shows_every_field(agent, open_tab):
    fields = {
        "Ports": [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "admin", "Port": 9191}],
        "TaggedAddresses": {"wan": {"Address": "198.51.100.4", "Port": 4433}},
        "Locality": {"Region": "eu-central", "Zone": "eu-central-b"},
        "Meta": {"team": "payments"},
        "EnableTagOverride": True,
    }
    agent.put("agent/service/register", Name="shop", **fields)
    page = open_tab("dc1/services/shop/instances/s1/shop", "http 8080 (default)")
    assert hidden_texts(page, fields) == ["Default"]
    assert "admin 9191 shop.service.admin.port.consul" in page.text()


def test_templated_policy_is_listed_and_can_be_replaced(agent, open_tab):
    templates = [{"TemplateName": "builtin/nomad-server"}]
    id_ = agent.put("acl/token", Description="nomad", TemplatedPolicies=templates)["AccessorID"]
    open_tab("dc1/acls/tokens?filter=nomad", "builtin/nomad-server")
    page = open_tab(f"dc1/acls/tokens/{id_}", "Templated policies")
    enter(page, "Templated policies", "builtin/service=web:")
    page.click("Save")
    page.wait_for('Templated policies: "builtin/service=web" has an empty datacenter')
    enter(page, "Templated policies", "builtin/service=web:dc1")
    save(page)
    (stored,) = agent.get(f"acl/token/{id_}")["TemplatedPolicies"]
    assert (stored["TemplateVariables"], stored["Datacenters"]) == ({"name": "web"}, ["dc1"])
    clear(page, "Templated policies")
    save(page)
    assert "TemplatedPolicies" not in agent.get(f"acl/token/{id_}")


def test_duration_may_have_days_and_can_be_cleared(agent, open_tab):
    agent.put("acl/auth-method", **METHOD | {"Name": "brief"})
    page = open_tab("dc1/acls/auth-methods/brief", "Token TTL")
    enter(page, "Token TTL", "soon")
    page.click("Save")
    page.wait_for('Token TTL: "soon" is invalid. Expected a number and a unit')
    enter(page, "Token TTL", "1d")
    save(page)
    assert agent.get("acl/auth-method/brief")["MaxTokenTTL"] == "24h0m0s"
    clear(page, "Token TTL")
    reload(page, "Not saved yet")
    save(page)
    assert "MaxTokenTTL" not in agent.get("acl/auth-method/brief")


def test_new_token_with_a_cleared_duration_does_not_expire(open_tab):
    page = open_tab("dc1/acls/tokens/create", "Expires after")
    enter(page, "Expires after", "8")
    clear(page, "Expires after")
    page.click("Save")
    assert "Expires" not in page.wait_for("Accessor ID")


def test_description_with_several_lines_is_read_only(agent, open_tab):
    id_ = agent.put("acl/role", Name="lines", Description="one\ntwo")["ID"]
    page = open_tab(f"dc1/acls/roles/{id_}", "Read-only")
    assert page.run(f"{field('Description')}.readOnly")


def test_selector_that_ends_in_a_line_break_can_be_edited(agent, open_tab):
    _, fields = ACL_RECORDS["binding-rule"]
    id_ = agent.put("acl/binding-rule", **fields | {"Selector": fields["Selector"] + "\n"})["ID"]
    page = open_tab(f"dc1/acls/binding-rules/{id_}", "Selector")
    assert not page.run(f"{field('Selector')}.readOnly")


def test_query_name_of_only_spaces_is_rejected_by_name(open_tab):
    page = open_tab("dc1/queries/create", "Service")
    enter(page, "Name", "  ")
    enter(page, "Service", "absent")
    page.wait_for("No instances found.")  # A management token can read all of them.
    page.click("Save")
    page.wait_for("Name: a value is required")


def test_policy_with_a_misspelled_rule_is_saved_with_a_warning(open_tab):
    warning = "Rules for kye_prefix have no effect"
    page = open_tab("dc1/acls/policies/create", "Rules")
    enter(page, "Name", "misspelled")
    page.fill("textarea", 'kye_prefix "" { policy = "read" }')
    page.click("Save")
    page.wait_for("Delete", warning)
    page.fill("textarea", 'key_prefix "" { policy = "read" }')
    save(page)
    assert warning not in page.text()
