"""Renders Jinja2 templates with data from the agent."""

import base64
import dataclasses
import logging
import os
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

import jinja2
from msgspec import Struct
from msgspec.structs import replace

from dnsserver.addresses import normalize_address
from svcmesh.client.instances import Health, HealthStatus, Instance, ServiceQuery
from svcmesh.errors import SvcmeshError
from svcmesh.integrations.templates.dependencies import Dependency, DependencyCache
from svcmesh.integrations.templates.weights import WEIGHT_MAX, shares_of, whole_weights
from svcmesh.lib.files import TEMPLATE_FILE, read_limited
from svcmesh.lib.golang.formats import PORT_MAX, join_host_port
from svcmesh.lib.golang.urls import key_path, path_segment
from svcmesh.lib.text_decoding import decode_strictly

logger = logging.getLogger("svcmesh.template")

HOST: Final = re.compile(r"[A-Za-z0-9.:_-]+")
"""Addresses that cannot inject syntax into a generated file."""
EXCESS_MAX: Final = 0.01
"""How much of all traffic a routing target may get beyond its share without a warning."""
_UNSAFE: Final = re.compile(r"[^A-Za-z0-9.:-]")
_GO: Final = re.compile(r'\{\{-?\s*((range|with)\s+["$.a-z]|(key|service)\s+")')


class TemplateError(SvcmeshError):
    """A template cannot be loaded, rendered or installed, or its command failed."""


class ServiceEntry(Struct, frozen=True):
    """A service instance as templates see it."""

    id: str
    name: str
    node: str
    address: str
    port: int
    tags: tuple[str, ...]
    meta: Mapping[str, str]
    weight: int

    @property
    def at(self) -> str:
        """`address:port`, with an IPv6 address in brackets."""
        return join_host_port(self.address, self.port)

    @property
    def label(self) -> str:
        """A unique name for the instance that is safe in any configuration file."""
        # Safe names never contain `_-`, so the two parts are unambiguous.
        return f"{safe_name(self.node)}_-{safe_name(self.id)}"


class Pair(Struct, frozen=True):
    """A KV entry, with its key relative to the requested prefix."""

    key: str
    value: str


class Template:
    """A Jinja2 template, loaded once and rendered on demand."""

    def __init__(self, path: Path, answers: DependencyCache) -> None:
        """Load the template. Raise TemplateError if it is unreadable or not valid Jinja2."""
        self._answers = answers
        self.dependencies: set[Dependency] = set()
        """The dependencies that the latest rendering used."""
        self._is_complete = True
        self._left_out: dict[str, set[str]] = {}
        """The skipped instances by service. Each is logged when it first appears."""
        self._excessive: dict[str, set[str]] = {}
        """The routing targets that get too much traffic, by name. They are logged likewise."""
        self._policies: dict[str, str] | None = None
        """One routing policy for each service that has any. Computed once for each rendering."""
        self._warned: set[str] = set()
        """The routing policies that the template has been reported to ignore."""
        environment = jinja2.Environment(
            # Strip byte order marks and normalize line endings.
            loader=jinja2.FileSystemLoader(path.parent, encoding="utf-8-sig"),
            undefined=jinja2.StrictUndefined,
            autoescape=False,  # noqa: S701  # the output is not HTML
            keep_trailing_newline=True,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        environment.filters["safe_name"] = safe_name
        environment.globals.update(
            service=self._service,
            servers=self._servers,
            routed=self._routed,
            services=self._services,
            nodes=self._nodes,
            key=self._key,
            ls=self._ls,
            tree=self._tree,
            env=os.environ,
        )
        try:
            text = decode_strictly(read_limited(path, TEMPLATE_FILE))
            if found := _GO.search(text):
                raise TemplateError(
                    f"{path}: {found[0]} is Go template syntax, as used by consul-template; "
                    "svcmesh templates use Jinja2"
                )
            self._template = environment.from_string(text)
        except (OSError, ValueError) as error:
            raise TemplateError(f"{path}: {getattr(error, 'strerror', None) or error}") from error
        except jinja2.TemplateSyntaxError as error:
            raise TemplateError(f"{path}:{error.lineno}: {error.message}") from error
        self._path = path

    def render(self) -> str | None:
        """Render the template. Return None if some of its data has not been fetched yet.

        Raises:
            TemplateError: Rendering failed with complete data.
        """
        self.dependencies, self._is_complete, self._policies = set(), True, None
        try:
            text = self._template.render()
        except Exception as error:
            # Errors are meaningless while some data is still missing.
            if not self._is_complete:
                return None
            raise TemplateError(f"{self._path}: {error}") from error
        return text if self._is_complete else None

    def _fetch(self, path: str, *query: tuple[str, str], is_optional: bool = False) -> Any:  # noqa: ANN401  # JSON
        dependency = Dependency(path, query, is_optional)
        self.dependencies.add(dependency)
        value, is_known = self._answers.get(dependency)
        self._is_complete &= is_known
        return value

    # -- what templates call ----------------------------------------------------------------

    def _service(self, name: str, tag: str = "", health: Health = "passing") -> list[ServiceEntry]:
        self._warn_of_policy(name)
        query = ServiceQuery(name, tags=(tag,) if tag else (), health=health)
        return [*map(_entry, self._with_host(name, query.read(self._health(query))))]

    def _servers(self, name: str, tag: str = "", health: Health = "passing") -> list[ServiceEntry]:
        """Return the instances with an IP address and a port, as load balancers require."""
        self._warn_of_policy(name)
        query = ServiceQuery(name, tags=(tag,) if tag else (), health=health)
        return [*map(_entry, self._with_ip_and_port(name, query.read(self._health(query))))]

    def _routed(self, name: str, tag: str = "") -> list[ServiceEntry]:
        """Return the servers that the name's routing policy selects, weighted by their shares.

        Without a policy, these are the instances of `_servers`.
        """
        query = ServiceQuery(name, tags=(tag,) if tag else ())
        found = query.read(self._health(query, ("routed", "1")))
        selected = [one for one in found if one.routing or one.status is HealthStatus.PASSING]
        usable = self._with_ip_and_port(name, selected)
        shares = shares_of(usable)
        weights = whole_weights(shares)
        if self._is_complete:
            self._warn_of_range(".".join(filter(None, (tag, name))), usable, shares, weights)
        return [
            replace(_entry(one), weight=weight) for one, weight in zip(usable, weights, strict=True)
        ]

    def _health(self, query: ServiceQuery, *more: tuple[str, str]) -> Any:  # noqa: ANN401  # JSON
        path = f"/v1/health/service/{path_segment(query.service)}"
        answer = self._fetch(path, *query.parameters(), *more)
        return [] if answer is None else answer

    def _with_host(self, name: str, found: Sequence[Instance]) -> list[Instance]:
        """Return the instances whose address is safe to write to a file, in a stable order."""
        usable = [
            one for one in sorted(found, key=attrgetter("key")) if HOST.fullmatch(one.address)
        ]
        self._log_skipped(name, "no address", found, usable)
        return usable

    def _with_ip_and_port(self, name: str, found: Sequence[Instance]) -> list[Instance]:
        found = self._with_host(name, found)
        usable = [
            one if address == one.address else dataclasses.replace(one, address=address)
            for one in found
            if (address := normalize_address(one.address)) and 0 < one.port <= PORT_MAX
        ]
        self._log_skipped(f"servers of {name}", "no IP address with a port", found, usable)
        return usable

    def _log_skipped(
        self, what: str, why: str, found: Sequence[Instance], usable: Sequence[Instance]
    ) -> None:
        """Log the instances in `found` that are not `usable`, unless the last call logged them."""
        left_out = {f"{one.id} on {one.node}" for one in found}
        left_out -= {f"{one.id} on {one.node}" for one in usable}
        if newly_skipped := sorted(left_out - self._left_out.get(what, set())):
            logger.warning(
                "%s: skipped instances with %s: %.500s", what, why, ", ".join(newly_skipped)
            )
        self._left_out[what] = left_out

    def _warn_of_policy(self, service: str) -> None:
        """Log once that the template ignores a routing policy of the service, if there is one."""
        if self._policies is None:
            found = self._fetch("/v1/routing", is_optional=True)
            # The policy without a tag has the shortest name, and is the one to mention.
            names = sorted((one["Name"] for one in found or ()), key=len, reverse=True)
            self._policies = {name.rpartition(".")[2]: name for name in names}
        if (policy := self._policies.get(service.lower())) and policy not in self._warned:
            self._warned.add(policy)
            tag, _, name = policy.rpartition(".")
            logger.warning(
                "%s: servers() and service() ignore the routing policy %s: use routed(%s)",
                self._path,
                policy,
                f'"{name}", tag="{tag}"' if tag else f'"{name}"',
            )

    def _warn_of_range(
        self, name: str, instances: list[Instance], shares: list[float], weights: list[int]
    ) -> None:
        """Log a routing target that gets too much traffic, unless the last call logged it."""
        wanted, real, total = defaultdict[str, float](float), Counter[str](), sum(weights)
        for one, share, weight in zip(instances, shares, weights, strict=True):
            if one.routing is not None:
                wanted[one.routing.target] += share
                real[one.routing.target] += weight
        excessive = {one for one in wanted if real[one] / total - wanted[one] > EXCESS_MAX}
        for target in sorted(excessive - self._excessive.get(name, set())):
            logger.warning(
                "%s: target %s gets %.1f%% instead of %.1f%%, because weights end at %d",
                name,
                target,
                100 * real[target] / total,
                100 * wanted[target],
                WEIGHT_MAX,
            )
        self._excessive[name] = excessive

    def _services(self) -> dict[str, list[str]]:
        found = self._fetch("/v1/catalog/services") or {}
        return {name: sorted(found[name] or ()) for name in sorted(found)}

    def _nodes(self) -> list[dict[str, Any]]:
        found = self._fetch("/v1/catalog/nodes") or []
        return [
            {"name": one["Node"], "address": one["Address"], "meta": one.get("Meta") or {}}
            for one in sorted(found, key=lambda one: str(one["Node"]))
        ]

    def _key(self, name: str, default: str | None = None) -> str:
        found = self._fetch(key_path(name))
        if found:
            return _value(found[0])
        if default is None and self._is_complete:
            raise LookupError(f"key {name} does not exist and has no default")
        return default or ""

    def _tree(self, prefix: str) -> list[Pair]:
        start = f"{prefix.strip('/')}/" if prefix.strip("/") else ""
        found = self._fetch(key_path(start), ("recurse", ""), ("exact", "")) or []
        pairs = [Pair(one["Key"].removeprefix(start), _value(one)) for one in found]
        return [one for one in pairs if one.key and not one.key.endswith("/")]

    def _ls(self, prefix: str) -> list[Pair]:
        return [one for one in self._tree(prefix) if "/" not in one.key]


def safe_name(text: object) -> str:
    """Escape the characters of `text` that could be special in a configuration file.

    Each becomes `_HEX_`, so distinct names stay distinct.
    """
    return _UNSAFE.sub(lambda found: f"_{ord(found[0]):x}_", str(text))


def _entry(instance: Instance) -> ServiceEntry:
    return ServiceEntry(
        instance.id,
        instance.service,
        instance.node,
        instance.address,
        instance.port,
        instance.tags,
        instance.meta,
        instance.weight,
    )


def _value(pair: Mapping[str, Any]) -> str:
    return base64.b64decode(pair["Value"] or "").decode("utf-8", "replace")
