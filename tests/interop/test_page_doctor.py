"""The web UI's diagnostics dialog, in Chromium."""

import json
from pathlib import Path

import pytest

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

pytestmark = pytest.mark.interop


def member(number: int, *, is_tested: bool) -> dict[str, object]:
    problem = f"has failed (dial tcp 10.0.0.{number}:8301: i/o timeout)"
    fields = {"Node": f"gone{number}", "Failed": True, "UdpRttMs": None, "Problems": [problem]}
    return {**fields, "Tested": is_tested}


def open_dialog(page, report):
    """Click *Diagnose*, and give the page `report` instead of the agent's diagnosis."""
    page.wait_for("Diagnose")
    page.run(
        f"""const real = fetch;
        window.fetch = async (url, ...rest) => String(url).includes("/agent/doctor")
            ? Response.json({json.dumps(report)})
            : real(url, ...rest);
        null"""
    )
    page.click("Diagnose")


def test_dialog_groups_failed_members_and_counts_the_untested_ones(tmp_path: Path) -> None:
    agent = Svcmesh("n1", "127.0.173.1", tmp_path, "-ui")
    with killed_on_exit(agent), Browser(tmp_path) as browser:
        agent.wait_until_up()
        members = [member(number, is_tested=number < 16) for number in range(40)]
        report = {**agent.http("/v1/agent/doctor"), "Members": members}
        page = browser.open(f"http://{agent.address}:8500/ui/dc1/nodes")
        open_dialog(page, report)
        wait_until(
            lambda: "24 members not tested (24 failed)" in page.text("dialog"), what="report"
        )
        assert page.text("dialog").count("has failed") == 1
        assert "gone0 and 15 more" in page.text("dialog")


def test_dialog_shows_a_cause_in_full_and_counts_the_other_clients(tmp_path):
    agent = Svcmesh("n1", "127.0.173.1", tmp_path, "-ui")
    with killed_on_exit(agent), Browser(tmp_path) as browser:
        agent.wait_until_up()
        output = 'up: 400 Bad Request: {"message":"bad key"}; disk: disk full'
        cause = {"Text": output, "Count": 1, "Node": "n1"}
        details = {"Text": "is down", "Advice": "", "Causes": [cause], "CauseCount": 1}
        report = agent.http("/v1/agent/doctor") | {
            "Problems": [f"web: is down ({output})"],
            "Details": [details | {"Clients": ["a", "b"], "ClientCount": 3}],
        }
        page = browser.open(f"http://{agent.address}:8500/ui/dc1/nodes")
        open_dialog(page, report)
        text = page.wait_for("web: is down", selector="dialog")
        assert f"n1: {output}" in text
        assert "Looked up by 3 clients since then: a, b and 1 more" in text


def test_dialog_formats_advice_like_the_first_page_and_quotes_a_check_literally(tmp_path):
    agent = Svcmesh("n1", "127.0.173.1", tmp_path, "-ui")
    with killed_on_exit(agent), Browser(tmp_path) as browser:
        agent.wait_until_up()
        agent.register(Name="web", Check={"TTL": "1h"})
        update = {"Status": "critical", "Output": "no `db`. See (1) above"}
        agent.http("/v1/agent/check/update/service:web", method="PUT", body=update)
        wait_until(lambda: "`db`" in str(agent.http("/v1/agent/doctor")), what="the problem")
        report = agent.http("/v1/agent/doctor")
        advice = "Repair it. (1) Stop. (2) Run `init`."
        report["Problems"].append(f"n1: is broken. {advice}")
        report["Details"].append({"Advice": advice})
        page = browser.open(f"http://{agent.address}:8500/ui/dc1/nodes")
        open_dialog(page, report)
        page.wait_for("no `db`. See (1) above", selector="dialog")
        assert page.run("document.querySelector('dialog li:last-child').innerHTML") == (
            'n1: is broken. <p class="advice">Repair it.<br>(1) Stop.<br>'
            '(2) Run <span class="unbroken"><code>init</code>.</span></p>'
        )
