"""SVG charts are well-formed, escape their text, and plot values in the right place."""

from dataclasses import replace
from xml.etree import ElementTree

from svcmesh.simulate.charts import HEIGHT, WIDTH, Chart, Line, Span
from svcmesh.simulate.plots import render_charts
from svcmesh.simulate.runner import run
from svcmesh.simulate.scenario_files import load

SVG = "{http://www.w3.org/2000/svg}"


def drawn(chart: Chart) -> ElementTree.Element:
    return ElementTree.fromstring(chart.to_svg())


def test_texts_are_escaped() -> None:
    root = drawn(Chart("a < b & 'c'", "x", "y", [Line("<l>", [(0.0, 0.0), (1.0, 1.0)])]))
    texts = [element.text for element in root.iter(f"{SVG}text")]
    assert "a < b & 'c'" in texts
    assert "<l>" in texts


def test_higher_values_are_drawn_higher_and_all_inside() -> None:
    root = drawn(Chart("t", "x", "y", [Line("l", [(0.0, 1.0), (5.0, 3.0), (9.0, 2.0)])]))
    (path,) = root.iter(f"{SVG}path")
    places = [tuple(map(float, p.split())) for p in path.attrib["d"][1:].split("L")]
    xs, ys = zip(*places, strict=True)
    assert list(xs) == sorted(xs)
    assert ys[1] < ys[2] < ys[0]
    assert all(0 <= x <= WIDTH for x in xs)
    assert all(0 <= y <= HEIGHT for y in ys)


def test_ticks_are_round_and_cover_the_values() -> None:
    root = drawn(Chart("t", "x", "y", [Line("l", [(0.0, 0.0), (730.0, 4.2)])]))
    texts = {element.text for element in root.iter(f"{SVG}text")}
    assert {"0", "200", "400", "600", "1", "2", "3", "4"} <= texts


def test_empty_chart_shows_its_note() -> None:
    root = drawn(Chart("t", "x", "y", [Line("l", [])], note="nothing came"))
    assert "nothing came" in [element.text for element in root.iter(f"{SVG}text")]
    assert not list(root.iter(f"{SVG}path"))


def test_a_span_is_shaded_from_its_begin_to_its_end() -> None:
    chart = Chart("t", "x", "y", [Line("l", [(0.0, 0.0), (100.0, 1.0)])], [Span("f", 25.0, 75.0)])
    shaded = [r for r in drawn(chart).iter(f"{SVG}rect") if r.find(f"{SVG}title") is not None]
    assert len(shaded) == 1
    middle = float(shaded[0].attrib["x"]) + float(shaded[0].attrib["width"]) / 2
    assert 0.4 * WIDTH < middle < 0.65 * WIDTH


def test_every_chart_of_a_run_is_well_formed() -> None:
    scenario = replace(load("event"), members=10, duration_s=8.0)
    texts = render_charts([run(scenario, 1), run(scenario, 2)])
    assert set(texts) == {
        "convergence.svg", "detection.svg", "events.svg", "false-positives.svg", "traffic.svg",
    }  # fmt: skip
    for text in texts.values():
        assert ElementTree.fromstring(text).tag == f"{SVG}svg"
