"""RBAC rules and certificate matchers accept exactly the callers that intentions allow."""

import re

from hypothesis import given
from hypothesis import strategies as st

from svcmesh.integrations.xds.callers import Callers, certificate_matchers, rbac_rules
from svcmesh.mesh.records import Intention
from svcmesh.mesh.table import MeshTable

DOMAIN = "1.consul"
NAMES = st.text("abB-", min_size=1, max_size=3)
INTENTIONS = st.dictionaries(
    st.tuples(NAMES | st.just("*"), st.sampled_from(["db", "*"])),
    st.sampled_from(["allow", "deny"]),
)


def uri(service: str, domain: str = DOMAIN) -> str:
    return f"spiffe://{domain}/ns/default/dc/dc1/svc/{service}"


def matches(matcher: dict, text: str) -> bool:
    if "suffix" in matcher:
        return (text.lower() if matcher["ignore_case"] else text).endswith(matcher["suffix"])
    if "exact" in matcher:
        return text == matcher["exact"]
    return bool(
        re.fullmatch(re.sub(r"\\x\{(..)\}", r"\\x\1", matcher["safe_regex"]["regex"]), text)
    )


def is_principal(principal: dict, text: str) -> bool:
    ((kind, inner),) = principal.items()
    match kind:
        case "authenticated":
            return matches(inner["principal_name"], text)
        case "not_id":
            return not is_principal(inner, text)
        case "and_ids" | "or_ids":
            combine = all if kind == "and_ids" else any
            return combine(is_principal(one, text) for one in inner["ids"])
        case _:
            return kind == "any"


def passes_rbac(callers: Callers, text: str) -> bool:
    rules = rbac_rules(callers, DOMAIN)
    assert rules["action"] == "DENY"
    return not any(is_principal(one["principals"][0], text) for one in rules["policies"].values())


def passes_handshake(callers: Callers, text: str) -> bool:
    matchers = certificate_matchers(callers, DOMAIN)
    assert matchers, "Envoy accepts every certificate if there is no matcher"
    return any(matches(one, text) for one in matchers)


@given(INTENTIONS, NAMES, st.booleans())
def test_sidecar_decides_like_the_intentions(intentions, caller, default):
    records = [Intention(str(n), *pair, one) for n, (pair, one) in enumerate(intentions.items())]
    table = MeshTable(records=records)
    callers = Callers.from_intentions(table.about(destination="db"), default=default)
    expected = table.decide(caller, "db", default=default).is_allowed
    assert callers.allows(caller) is expected
    assert passes_rbac(callers, uri(caller)) is expected
    assert passes_handshake(callers, uri(caller)) is expected


def test_thousands_of_sources_share_a_few_regular_expressions():
    names = {f"app{number}": str(number) for number in range(2000)}
    for allows_others in True, False:
        callers = Callers(allows_others, names)
        assert len(certificate_matchers(callers, DOMAIN)) < 30
        assert str(rbac_rules(callers, DOMAIN)).count("'regex'") <= 1
        for name in "app0", "App1", "app1999", "app2000", "app", "app01", "web":
            expected = allows_others != (name.lower() in names)
            assert passes_handshake(callers, uri(name)) is expected


def test_very_long_name_is_denied():
    callers = Callers(True, {"x" * 5000: "id"})
    assert not passes_handshake(callers, uri("x" * 5000))
    assert passes_handshake(callers, uri("x" * 100))


def test_allowed_name_does_not_match_other_uris_that_end_with_it():
    callers = Callers(False, {"web": "id"})
    for text in uri("web", "2.consul"), uri("guest/svc/web"):
        assert not passes_rbac(callers, text)
        assert not passes_handshake(callers, text)


def test_only_a_loss_of_access_is_a_revocation():
    web, both = Callers(False, {"web": "1"}), Callers(False, {"web": "1", "api": "2"})
    everybody, except_web = Callers(True, {}), Callers(True, {"web": "1"})
    for narrow, wide in (web, both), (both, everybody), (except_web, everybody):
        assert narrow.revokes(wide)
        assert not wide.revokes(narrow)
