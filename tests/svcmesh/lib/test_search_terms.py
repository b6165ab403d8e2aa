import pytest

from svcmesh.lib.search_terms import (
    EXACT_MATCH,
    PREFIX_MATCH,
    SUBSTRING_MATCH,
    match_rank,
    parse_search_query,
)

DOMAINS = ("svcmesh.", "consul.")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("  Web  canary ", ["web", "canary"]),
        ("10.0.0.5:8044", ["10.0.0.5", "8044"]),
        ("http://bob@10.0.0.5:8044/health?x=1", ["10.0.0.5", "8044"]),
        (":80", ["80"]),
        ("[fe80::1]:80", ["fe80::1", "80"]),
        ("FE80:0:0:0:0:0:0:1", ["fe80:0:0:0:0:0:0:1"]),
        ('instance="10.0.0.5:9100",', ['instance="10.0.0.5', "9100"]),
        ("web.service.consul", ["web"]),
        ("canary.web.service.dc1.svcmesh.", ["canary", "web"]),
        ("_web._tcp.service.consul", ["web"]),
        ("_web._udp.service.consul", ["udp", "web"]),
        ("web.service.admin.port.consul", ["web", "admin"]),
        ("web.connect.consul", ["web"]),
        ("é.Größe.service.consul", ["é", "größe"]),
        ("küche.node.consul", ["küche"]),
        ("a\\.b\\x.service.consul", ["a\\", "b\\x"]),
        ("_geo.db._tcp.query.consul", ["geo.db"]),
        ("0a000005.addr.dc1.consul", ["10.0.0.5"]),
        (".service.consul", [".service.consul"]),
        ("app-a1.node.dc1.consul", ["app-a1"]),
        ("service.consul", ["service.consul"]),
        ("config/web:8080", ["config/web", "8080"]),
        ("", []),
    ],
)
def test_urls_and_dns_names_are_split_into_terms(text: str, words: list[str]) -> None:
    assert [word.text for word in parse_search_query(text, DOMAINS).words] == words


@pytest.mark.parametrize(
    ("text", "words", "elsewhere"),
    [
        ("api.service.dc2.consul", ["api.service.dc2.consul"], "dc2"),
        ("http://remote.query.dc2.dc.consul:80/", ["remote.query.dc2.dc.consul", "80"], "dc2"),
        ("n1.node.DC2.consul", ["n1.node.dc2.consul"], "dc2"),
        ("api.service.dc1.consul", ["api"], ""),
        ("api.service.consul", ["api"], ""),
    ],
)
def test_name_in_another_datacenter_stays_plain_text(text, words, elsewhere) -> None:
    query = parse_search_query(text, DOMAINS, "DC1")
    assert ([word.text for word in query.words], query.elsewhere) == (words, elsewhere)


def test_addresses_and_address_prefixes_are_recognized() -> None:
    (word,) = parse_search_query("FE80:0:0:0:0:0:0:1").words
    assert word.address == "fe80::1"
    assert [parse_search_query(text).words[0].address for text in ("10.0.", "web", "8044")] == [
        "10.0.", "", "",
    ]  # fmt: skip


def test_unsplit_words_are_preserved() -> None:
    assert parse_search_query("Docker:web:8080").texts == ("docker:web:8080",)


def test_match_rank_distinguishes_exact_prefix_and_substring() -> None:
    assert [match_rank(text, "web") for text in ("WEB", "web-1", "my-web", "db")] == [
        EXACT_MATCH, PREFIX_MATCH, SUBSTRING_MATCH, None,
    ]  # fmt: skip
