"""`svcmesh acl token usage`."""

ID = "04a5f443-06fc-4e3c-b965-d694fe7dc220"


def use(minute, *nodes, is_forwarded=False):
    return {"Time": f"2027-01-10T05:{minute}:00.000Z", "Nodes": nodes, "Forwarded": is_forwarded}


def token(accessor, *uses, configured=()):
    return {"AccessorID": accessor, "Description": "web", "Configured": configured, "Seen": uses}


def serve(api, *tokens, unknown=()):
    found = {"Datacenter": "dc1", "Since": "2027-01-03T09:12:44.000Z", "Unknown": unknown}
    api.answer("/v1/acl/usage", found | {"Tokens": tokens})


def test_each_token_is_seen_or_configured_or_neither(run, api):
    seen = token("a", use(31, "s1", is_forwarded=True), use(30, "c1", "c2"))
    serve(api, seen, token("b", configured=["c1"]), token("c"), unknown=["c9"])
    result = run("acl", "token", "usage")
    assert result.status == 0
    assert result.out.startswith(
        "a (web)\n"
        "  last seen 2027-01-10 05:31 UTC on s1, forwarded by another agent or datacenter\n"
        "  last seen 2027-01-10 05:30 UTC on c1, c2\n\n"
        "b (web)\n  configured on c1\n\n"
        "c (web)\n  none seen\n\n"
        "The agents of dc1 have all been recording since 2027-01-03 09:12 UTC."
    )
    assert "No report from c9:" in result.out


def test_only_a_selected_token_has_all_of_its_hosts(run, api):
    serve(api, token(ID, *(use(minute, f"c{minute}") for minute in range(20, 15, -1))))
    assert "on c18\n  earlier on 2 hosts" in run("acl", "token", "usage").out
    assert "on c16\n" in run("acl", "token", "usage", f"-accessor-id={ID}").out
    assert api.paths()[-1] == f"/v1/acl/usage?accessor={ID}"


def test_missing_token_and_older_agent_are_different_errors(run, api):
    assert "must be svcmesh 2.2" in run("acl", "token", "usage").err
    api.answer("/v1/acl/usage", "Requested token does not exist: ACL not found", status=404)
    assert "does not exist" in run("acl", "token", "usage", f"-accessor-id={ID}").err
