"""Renders Jinja2 templates with data from the agent."""

import base64
import logging
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import jinja2
from msgspec import Struct
from msgspec.structs import replace

from dnsserver.addresses import normalize_address
from svcmesh.client.instances import Health, Instance, ServiceQuery
from svcmesh.errors import SvcmeshError
from svcmesh.integrations.templates.dependencies import Dependency, DependencyCache
from svcmesh.lib.files import TEMPLATE_FILE, read_limited
from svcmesh.lib.golang.formats import PORT_MAX, join_host_port
from svcmesh.lib.golang.urls import key_path, path_segment
from svcmesh.lib.text_decoding import decode_strictly

logger = logging.getLogger("svcmesh.template")

HOST: Final = re.compile(r"[A-Za-z0-9.:_-]+")
"""Addresses that cannot inject syntax into a generated file."""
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
        self.dependencies, self._is_complete = set(), True
        try:
            text = self._template.render()
        except Exception as error:
            # Errors are meaningless while some data is still missing.
            if not self._is_complete:
                return None
            raise TemplateError(f"{self._path}: {error}") from error
        return text if self._is_complete else None

    def _fetch(self, path: str, *query: tuple[str, str]) -> Any:  # noqa: ANN401  # JSON
        dependency = Dependency(path, query)
        self.dependencies.add(dependency)
        value, is_known = self._answers.get(dependency)
        self._is_complete &= is_known
        return value

    # -- what templates call ----------------------------------------------------------------

    def _service(self, name: str, tag: str = "", health: Health = "passing") -> list[ServiceEntry]:
        query = ServiceQuery(name, tags=(tag,) if tag else (), health=health)
        answer = self._fetch(f"/v1/health/service/{path_segment(name)}", *query.parameters())
        found = query.read([] if answer is None else answer)
        entries = [_entry(one) for one in sorted(found, key=lambda one: (one.node, one.id))]
        usable = [entry for entry in entries if HOST.fullmatch(entry.address)]
        self._log_skipped(name, "no address", entries, usable)
        return usable

    def _servers(self, name: str, tag: str = "", health: Health = "passing") -> list[ServiceEntry]:
        """Return the instances with an IP address and a port, as load balancers require."""
        entries = self._service(name, tag, health)
        usable = [
            replace(entry, address=address)
            for entry in entries
            if (address := normalize_address(entry.address)) and 0 < entry.port <= PORT_MAX
        ]
        self._log_skipped(f"servers of {name}", "no IP address with a port", entries, usable)
        return usable

    def _log_skipped(
        self, what: str, why: str, found: list[ServiceEntry], usable: list[ServiceEntry]
    ) -> None:
        """Log the instances in `found` that are not `usable`, unless the last call logged them."""
        left_out = {f"{one.id} on {one.node}" for one in found}
        left_out -= {f"{one.id} on {one.node}" for one in usable}
        if newly_skipped := sorted(left_out - self._left_out.get(what, set())):
            logger.warning(
                "%s: skipped instances with %s: %.500s", what, why, ", ".join(newly_skipped)
            )
        self._left_out[what] = left_out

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
