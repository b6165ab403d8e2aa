"""Scrapes the servers as examples/monitoring/prometheus.yml does, and checks for critical alerts.

Prometheus's own `promtool` applies the shipped rules to the samples, so no rule is repeated here.
"""

import json
import re
import subprocess
from collections import defaultdict
from pathlib import Path

from tests.simulation.kernel.scheduler import scheduler

RULES = Path(__file__).parents[3] / "examples/monitoring/alerts.yml"
SCRAPE_S = 15
RESPONSE_S = 4
PATHS = {"": "agent/metrics?format=prometheus", "-services": "agent/metrics/services"}
"""The metrics path for each suffix of a job's name."""

_SAMPLE = re.compile(r"^(\w+)(?:\{(.*)\})? (\S+)$", re.MULTILINE)


class Monitoring:
    def __init__(self, site):
        self._site = site
        self._used_metrics = set(re.findall(r"\bconsul_\w+", RULES.read_text()))
        self._samples = defaultdict(dict)
        """The values of each series, keyed by the number of the scrape."""
        self._count, self._started_at = 0, scheduler.now
        self._scrape()

    def _scrape(self):
        scheduler.after(SCRAPE_S, self._scrape)
        site = self._site
        for node in site.cluster.nodes:
            for suffix, path in PATHS.items() if node in site.scraped else ():
                target = f'job="svcmesh-{node.datacenter}{suffix}",instance="{node}"'
                request = node.begin("GET", path) if node.is_up and node.is_listening() else None
                scheduler.after(
                    RESPONSE_S, self._record, target, request, self._count, scheduler.now
                )
        self._count += 1

    def _record(self, target, request, number, sent_at):
        response = request.wait() if request and request.is_done() else None
        if request:
            request.cancel()
        is_up = response is not None and response.status == 200
        self._samples[f"up{{{target}}}"][number] = str(int(is_up))
        starting = [name for name, until in self._site.starting_until.items() if until >= sent_at]
        for name, labels, value in _SAMPLE.findall(response.text if is_up else ""):
            if name in self._used_metrics:
                series = f"{name}{{{','.join(filter(None, (target, labels)))}}}"
                self._samples[series][number] = value
                if float(value) and _is_outage(name, labels, starting):
                    self._site.report("no-outage", f"{series} is {value}")

    def check_alerts(self, promtool):
        """Report a violation if a critical alert would have fired at any time."""
        duration = f"{self._count * SCRAPE_S}s"
        firing = f'ALERTS{{severity="critical",alertstate="firing"}}[{duration}]'
        test = {
            "interval": f"{SCRAPE_S}s",
            "input_series": [
                {"series": series, "values": self._format(samples)}
                for series, samples in self._samples.items()
            ],
            "promql_expr_test": [
                {"expr": f"count_over_time({firing})", "eval_time": duration, "exp_samples": []}
            ],
        }
        file = self._site.cluster.directory / "alerts-test.json"
        suite = {"rule_files": [str(RULES)], "evaluation_interval": f"{SCRAPE_S}s", "tests": [test]}
        file.write_text(json.dumps(suite))
        done = subprocess.run(
            [promtool, "test", "rules", file], stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        if done.returncode:
            self._site.report("no-critical-alert", done.stdout.decode())

    def _format(self, samples):
        """Return a series in promtool's notation. A series that a scrape lacks ends at once."""
        return " ".join(
            samples.get(number, "stale" if number - 1 in samples else "_")
            for number in range(self._count)
        )


def _is_outage(name, labels, starting):
    # After a service has answered once, its starting instances are an outage: monitoring.md
    if name == "consul_service_outage":
        return not any(re.search(f'service="{one}(-sidecar-proxy)?"', labels) for one in starting)
    is_about_services = re.search(r'subject="(service|routing)"', labels)
    return 'severity="outage"' in labels and not (starting and is_about_services)
