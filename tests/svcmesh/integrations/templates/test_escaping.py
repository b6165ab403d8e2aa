"""Line breaks in the catalog's text add no line to a rendered file."""

import base64

import pytest

from tests.support.patience import until
from tests.svcmesh.integrations.templates.fake_agent import Agent, content, instance, play

TEXT = "a\nb"
ONE = "{% set one = servers('web')[0] %}"


def rendered(directory, template, text=TEXT):
    web = instance("10.0.0.2", service_id=text)
    web["Service"] |= {"Service": text, "Tags": [text], "Meta": {"m": text}}
    web["Node"] |= {"Node": text, "Address": text, "Meta": {"m": text}}
    answers = {
        "web": [web],
        "a%0Ab": [web],
        "services": {text: [text]},
        "nodes": [web["Node"]],
        "k": [{"Key": "k", "Value": base64.b64encode(text.encode()).decode()}],
    }

    async def story(_, file):
        await until(lambda: content(file))

    play(directory, template, story, lambda: Agent(**answers))
    return (directory / "out").read_bytes().decode()


@pytest.mark.parametrize(
    "expression",
    [
        *("one.id", "one.name", "one.node", "one.meta.m", "one.tags | join(',')"),
        *("one.meta.m | lower", "'%s' % one.meta.m", "'' ~ one.meta.m", "one.meta.m | safe_name"),
        *("routed('web')[0].tags[0]", "service('web')[0].tags[0]"),
        *("services() | first", "(services().values() | first)[0]"),
        *("nodes()[0].name", "nodes()[0].address", "nodes()[0].meta.m"),
    ],
)
def test_line_break_from_the_catalog_is_escaped(tmp_path, expression):
    assert rendered(tmp_path, f"{ONE}{{{{ {expression} }}}}") == "a_a_b"


def test_every_kind_of_line_break_is_escaped_and_nothing_else(tmp_path):
    text = "\r\n\v\f\x1c\x1d\x1e\x85\u2028\u2029 \t;_ä"
    expected = "_d__a__b__c__1c__1d__1e__85__2028__2029_ \t;_ä"
    assert rendered(tmp_path, ONE + "{{ one.meta.m }}", text) == expected


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("one.meta.m | raw", TEXT),
        ("one.tags | raw | join", TEXT),
        ("(one.meta | raw).m", TEXT),
        ("one.meta | tojson", r'{"m": "a\nb"}'),
        ("services() | tojson", r'{"a\nb": ["a\nb"]}'),
        ("key('k')", TEXT),
        ("service(one.name, tag=one.tags[0]) | length", "1"),
    ],
)
def test_original_text_is_available_where_a_template_needs_it(tmp_path, expression, expected):
    assert rendered(tmp_path, f"{ONE}{{{{ {expression} }}}}") == expected
