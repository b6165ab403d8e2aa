"""The `envoy_*` proxy settings that go into Envoy's bootstrap configuration.

Names and formats are those of Consul. They come from `proxy.config`, or from `proxy-defaults`.
"""

import json
import re
from collections.abc import Mapping
from typing import Final

from svcmesh.lib.golang.formats import parse_duration

from ...client import Json
from ...errors import CommandError
from ...output import echo
from .envoy import ADMIN, METRICS_BACKEND, envoy_address, is_in_use, static_listener

FLUSH_S_MIN, FLUSH_S_MAX = 0.001, 300.0
"""The range that Envoy accepts for its stats flush interval; the maximum is exclusive."""
_METRICS: Final = "type.googleapis.com/envoy.config.metrics.v3."


class EnvoySettings:
    """Turns one proxy's `envoy_*` settings into parts of Envoy's bootstrap configuration.

    Every method raises `CommandError`, with the name of the setting, if a value is invalid.
    """

    def __init__(self, config: Mapping[str, object], environ: Mapping[str, str]) -> None:
        self._config, self._environ = config, environ

    def metrics_listeners(
        self, scrape_path: str, *, has_backend: bool, skips_busy_ports: bool
    ) -> list[Json]:
        """Return the static listeners that serve metrics.

        `proxy-defaults` gives every sidecar on a host the same port, and Envoy exits if it cannot
        bind one. With `skips_busy_ports`, the sidecar runs without that listener instead.
        """
        if not scrape_path.startswith("/"):
            raise CommandError(f"-prometheus-scrape-path: must start with /, got {scrape_path!r}")
        prometheus, backend = "/stats/prometheus", METRICS_BACKEND if has_backend else ADMIN
        listeners = []
        for name, setting, paths, cluster in (
            ("metrics", "envoy_prometheus_bind_addr", {scrape_path: prometheus}, backend),
            ("stats", "envoy_stats_bind_addr", {"/stats": "/stats", prometheus: prometheus}, ADMIN),
        ):
            if not (text := self._text(setting)):
                continue
            address = envoy_address(text, setting)
            if skips_busy_ports and is_in_use(address):
                echo(f"Warning: {setting}: {text} is already in use; not serving it", err=True)
            else:
                listeners.append(static_listener(name, address, paths, cluster))
        return listeners

    def apply_to(self, bootstrap: Json) -> None:
        """Add static resources, tracing and the metrics configuration to `bootstrap`."""
        static = bootstrap["static_resources"]
        clusters = self._objects("envoy_extra_static_clusters_json")
        if any(one.get("name") == ADMIN for one in clusters):
            # As in Consul, it replaces the built-in cluster. Envoy rejects a repeated name.
            static["clusters"] = [one for one in static["clusters"] if one["name"] != ADMIN]
        static["clusters"] += clusters
        static["listeners"] += self._objects("envoy_extra_static_listeners_json")
        sections = {
            "tracing": self._object("envoy_tracing_json"),
            "stats_sinks": self._stats_sinks(),
            "stats_config": self._stats_config(),
            "stats_flush_interval": self._flush_interval(),
        }
        bootstrap.update({name: value for name, value in sections.items() if value})

    def _text(self, name: str) -> str:
        """Return a string setting, or an empty string if it is not set."""
        value = self._config.get(name)
        if value is not None and not isinstance(value, str):
            raise CommandError(f"{name}: expected a string, got {value!r:.60}")
        return (value or "").strip()

    def _objects(self, name: str) -> list[Json]:
        """Parse comma-separated JSON objects that have no enclosing brackets."""
        try:
            found: list[Json] = json.loads(f"[{self._text(name)}]")
        except (ValueError, RecursionError) as error:
            raise CommandError(f"{name}: invalid JSON: {error}") from None
        if not all(isinstance(item, dict) for item in found):
            raise CommandError(f"{name}: expected JSON objects, without enclosing brackets")
        return found

    def _object(self, name: str) -> Json:
        found = self._objects(name)
        if len(found) > 1:
            raise CommandError(f"{name}: expected one JSON object, got {len(found)}")
        return found[0] if found else {}

    def _stats_sinks(self) -> list[Json]:
        sinks = [
            {
                "name": f"envoy.stat_sinks.{sink}",
                "typed_config": {"@type": _METRICS + message, "address": address},
            }
            for sink, message, address in (
                ("statsd", "StatsdSink", self._sink_address("envoy_statsd_url")),
                ("dog_statsd", "DogStatsdSink", self._sink_address("envoy_dogstatsd_url")),
            )
            if address
        ]
        return sinks + self._objects("envoy_extra_stats_sinks_json")

    def _sink_address(self, name: str) -> Json:
        url = self._text(name)
        if not url:
            return None
        if url.startswith("$") and url[1:].isidentifier():
            url = self._variable(name, url[1:])
        else:
            url = re.sub(
                r"\$(\{HOST_IP\}|HOST_IP\b)", lambda _: self._variable(name, "HOST_IP"), url
            )
        if not url.startswith(("udp://", "unix://")):
            raise CommandError(f"{name}: expected udp://IP:PORT or unix://PATH, got {url!r:.80}")
        return envoy_address(url.removeprefix("udp://"), name)

    def _variable(self, setting: str, variable: str) -> str:
        if value := self._environ.get(variable):
            return value
        raise CommandError(f"{setting}: the environment variable {variable} is not set")

    def _stats_config(self) -> Json:
        config = self._object("envoy_stats_config_json")
        if tags := self._stats_tags():
            others = config.get("stats_tags") or []
            if not isinstance(others, list):
                raise CommandError("envoy_stats_config_json: stats_tags: expected a list")
            config["stats_tags"] = others + tags
        return config

    def _stats_tags(self) -> list[Json]:
        given = self._config.get("envoy_stats_tags") or []
        tags = []
        for tag in given if isinstance(given, list) else [given]:
            if not isinstance(tag, str) or not tag.partition("=")[0]:
                raise CommandError(f"envoy_stats_tags: expected name=value, got {tag!r:.60}")
            name, _, value = tag.partition("=")
            # As in Consul, names are lowercase, and a tag without a value is a flag.
            tags.append({"tag_name": name.lower(), "fixed_value": value or "1"})
        return tags

    def _flush_interval(self) -> str:
        name = "envoy_stats_flush_interval"
        if not (text := self._text(name)):
            return ""
        problem = f"{name}: expected a duration of at least 1ms and less than 5m, got {text!r:.60}"
        try:
            interval_s = parse_duration(text)
        except ValueError:
            raise CommandError(problem) from None
        if not FLUSH_S_MIN <= interval_s < FLUSH_S_MAX:
            raise CommandError(problem)
        return f"{interval_s:.3f}s"
