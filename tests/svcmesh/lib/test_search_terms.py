import pytest

from svcmesh.lib.search_terms import BEGINS, WHOLE, WITHIN, place_in, read_wanted

DOMAINS = ("svcmesh.", "consul.")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("  Web  canary ", ["web", "canary"]),
        ("10.0.0.5:8044", ["10.0.0.5", "8044"]),
        ("http://bob@10.0.0.5:8044/health?x=1", ["10.0.0.5", "8044"]),
        ("[fe80::1]:80", ["fe80::1", "80"]),
        ("FE80:0:0:0:0:0:0:1", ["fe80:0:0:0:0:0:0:1"]),
        ('instance="10.0.0.5:9100",', ['instance="10.0.0.5', "9100"]),
        ("web.service.consul", ["web"]),
        ("canary.web.service.dc1.svcmesh.", ["canary", "web"]),
        ("_web._tcp.service.consul", ["web"]),
        ("app-a1.node.dc1.consul", ["app-a1"]),
        ("service.consul", ["service.consul"]),
        ("config/web:8080", ["config/web", "8080"]),
        ("", []),
    ],
)
def test_what_is_around_and_between_names_is_taken_apart(text: str, words: list[str]) -> None:
    assert [word.text for word in read_wanted(text, DOMAINS).words] == words


def test_addresses_are_known_however_they_are_written() -> None:
    (word,) = read_wanted("FE80:0:0:0:0:0:0:1").words
    assert word.address == "fe80::1"
    assert [read_wanted(text).words[0].address for text in ("10.0.", "web", "8044")] == [
        "10.0.", "", "",
    ]  # fmt: skip


def test_what_was_typed_is_kept_for_names_that_look_like_something_else() -> None:
    assert read_wanted("Docker:web:8080").texts == ("docker:web:8080",)


def test_a_text_has_a_word_as_a_whole_at_its_beginning_or_within() -> None:
    assert [place_in(text, "web") for text in ("WEB", "web-1", "my-web", "db")] == [
        WHOLE, BEGINS, WITHIN, None,
    ]  # fmt: skip
