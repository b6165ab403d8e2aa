"""Parses configuration files, `-hcl` fragments and flags into `ConfigSource` objects.

Each source holds parsed values by setting path. `loading.py` merges the sources.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from svcmesh.config.files import Document, Format, decode_hcl, read_documents
from svcmesh.config.setting import Setting
from svcmesh.config.settings.agent import BY_FLAG, BY_KEY
from svcmesh.config.settings.agent import GROUPS as OWN_GROUPS
from svcmesh.config.telemetry import telemetry_warnings
from svcmesh.config.unsupported import (
    UNSUPPORTED_BY_FLAG,
    UNSUPPORTED_BY_PATH,
    UNSUPPORTED_GROUPS,
    UnsupportedSetting,
)
from svcmesh.config.values import Kind, Value, value_from_flag, value_from_json
from svcmesh.errors import ConfigError, IntentionError
from svcmesh.lib.golang.formats import error_list
from svcmesh.lib.golang.json_fields import DecodeOptions, FieldError, JsonFields, json_kind
from svcmesh.services.definitions.check_parsing import parse_check_definition
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.config_entries import parse_entry
from svcmesh.services.definitions.entry_definition import EntryDefinition
from svcmesh.services.definitions.services import (
    ServiceDefinition,
    definition_warnings,
    parse_service_definition,
    sidecar_of,
)
from svcmesh.services.definitions.watches import WatchDefinition, parse_watch_definition

PROCESS_FLAGS: Final = frozenset({"dev", "config-format", "hcl"})
"""Flags that control how the configuration is loaded, and are not settings themselves."""


ENTRIES: Final = "config_entries"
GROUPS: Final = OWN_GROUPS | UNSUPPORTED_GROUPS | {ENTRIES}
"""Paths of the objects that contain other keys."""

CA_CONFIG: Final = "connect.ca_config"
_CA_SETTINGS: Final = {
    key.replace("_", ""): setting for key, setting in BY_KEY.items() if key.startswith(CA_CONFIG)
}

DEFINITIONS: Final = ("service", "services", "check", "checks", "watches", ENTRIES)
"""Top-level keys that hold definitions rather than settings."""

_IMPLIED: Final = {
    "acl_datacenter": "acl.enabled",
    "acl_replication_token": "acl.enable_token_replication",
}
"""Legacy keys that also turn on a setting, as in Consul, unless the same file sets it."""


class ConfigSource(Struct):
    """The settings and definitions from one file, one `-hcl` fragment or the command line."""

    values: dict[str, Value] = field(default_factory=dict)
    services: list[ServiceDefinition] = field(default_factory=list)
    checks: list[CheckDefinition] = field(default_factory=list)
    watches: list[WatchDefinition] = field(default_factory=list)
    entries: list[EntryDefinition] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    unused_tokens: list[str] = field(default_factory=list)
    """Warnings about tokens in definitions, which are used only in coexistence mode."""
    discarded: list[str] = field(default_factory=list)
    """Describes each conflict by which one part of the file hides another."""


def read_files(paths: Sequence[Path], forced: Format | None) -> Iterator[ConfigSource]:
    """Parse configuration files and directories in the given order, yielding one source per file.

    If `forced` is set, it overrides the format implied by each file's extension.

    Raises:
        ConfigError: A file is unreadable or invalid. The message names the file and key.
    """
    for document in read_documents(paths, forced):
        yield _source(document)


def read_fragments(flags: Mapping[str, object]) -> Iterator[ConfigSource]:
    """Parse the configuration fragments given with `-hcl` flags.

    Raises:
        ConfigError: A fragment is invalid. The message gives its index.
    """
    fragments = flags.get("hcl") or ()
    assert isinstance(fragments, Sequence)
    for number, text in enumerate([fragments] if isinstance(fragments, str) else fragments):
        yield _source(decode_hcl(str(text), name=f"flags-{number}.hcl"))


def forced_format(flags: Mapping[str, object]) -> Format | None:
    """Return the file format that `-config-format` selects, or None if the flag is not set.

    Raises:
        ConfigError: The format is neither `hcl` nor `json`.
    """
    given = str(flags.get("config-format") or "")
    if given and given not in tuple(Format):
        raise ConfigError("-config-format must be either 'hcl' or 'json'")
    return Format(given) if given else None


def read_flags(flags: Mapping[str, object]) -> ConfigSource:
    """Parse command-line flags, keyed by name without the dash. None means not given.

    Raises:
        ConfigError: A flag is unknown or unsupported, or its value is invalid.
    """
    source = ConfigSource()
    for flag, raw in flags.items():
        if raw is None or raw == () or flag in PROCESS_FLAGS:
            continue
        if setting := BY_FLAG.get(flag):
            source.values[setting.path] = value_from_flag(
                setting.kind, raw, flag=flag, at=setting.path
            )
        elif unsupported := UNSUPPORTED_BY_FLAG.get(flag):
            _check_unsupported_flag(unsupported, raw, source)
        else:
            raise ConfigError(f"flag provided but not defined: -{flag}")
    return source


def _check_unsupported_flag(
    unsupported: UnsupportedSetting, raw: object, source: ConfigSource
) -> None:
    values = raw if isinstance(raw, (tuple, list)) else [raw]
    for value in values:
        if unsupported.flag_is_bool:
            value = value_from_flag(Kind.BOOLEAN, value, flag=unsupported.flag, at=unsupported.path)
        if problem := unsupported.error(value, name=f"-{unsupported.flag}"):
            raise ConfigError(problem)
    source.warnings.append(unsupported.warning(name=f"-{unsupported.flag}"))


def _source(document: Document) -> ConfigSource:
    if document.content is None:
        return ConfigSource(
            warnings=[
                f"skipping file {document.name}, extension must be .hcl or .json, or config format "
                "must be set"
            ]
        )
    source, problems = read_leniently(document.content)
    if problems:
        raise ConfigError(f"failed to parse {document.name}: {error_list(problems)}")
    source.warnings += source.discarded
    repeated = [f'"{key}" appears more than once in one object' for key in document.repeated]
    source.warnings += [f"{text}; only the last value is used" for text in repeated]
    source.discarded = [f"{document.name}: {text}" for text in (*repeated, *source.discarded)]
    source.warnings = [f"{document.name}: {warning}" for warning in source.warnings]
    source.unused_tokens = [f"{document.name}: {warning}" for warning in source.unused_tokens]
    return source


def read_leniently(content: Mapping[str, object]) -> tuple[ConfigSource, list[str]]:
    """Parse a decoded file without raising. Return its valid parts and a list of errors."""
    reader = _FileReader()
    reader.walk(content, prefix="")
    return reader.source, reader.problems


class _FileReader:
    """Collects the values of one configuration file, and all errors in it."""

    def __init__(self) -> None:
        self.source = ConfigSource()
        self.problems: list[str] = []
        self._keys: dict[str, str] = {}
        """The key from which each setting has its value, by setting path."""

    def walk(self, obj: Mapping[str, object], *, prefix: str) -> None:
        for key, raw in obj.items():
            path = f"{prefix}{key.lower()}"
            if raw is None:
                if not (path in BY_KEY or path in GROUPS or path in UNSUPPORTED_BY_PATH):
                    self._unknown(prefix, key, path)
            elif setting := BY_KEY.get(path):
                self._setting(setting, raw, at=path)
            elif path == CA_CONFIG and isinstance(raw, dict):
                self._ca_config(raw)
            elif path == "telemetry" and isinstance(raw, dict):
                self.source.warnings += telemetry_warnings(raw)
            elif path in GROUPS:
                if isinstance(raw, dict):
                    self.walk(raw, prefix=f"{path}.")
                else:
                    self.problems.append(f"{path}: expected one object, got {_describe_json(raw)}")
            elif path == "service":
                self._one(raw, self._service, where=path)
            elif path == "services":
                self._each(raw, self._service, where=path)
            elif path == "check":
                self._one(raw, self._check, where=path)
            elif path == "checks":
                self._each(raw, self._check, where=path)
            elif path == "watches":
                self._each(raw, self._watch, where=path)
            elif path == f"{ENTRIES}.bootstrap":
                self._each(raw, self._entry, where=path)
            elif unsupported := UNSUPPORTED_BY_PATH.get(path):
                if problem := unsupported.error(raw, name=path):
                    self.problems.append(problem)
                else:
                    self.source.warnings.append(unsupported.warning(name=path))
            else:
                self._unknown(prefix, key, path)

    def _setting(self, setting: Setting, raw: object, *, at: str) -> None:
        if at != setting.path and setting.kind is Kind.STRINGS and isinstance(raw, str):
            # The legacy key of a list setting took a single string.
            raw = [raw]
        try:
            value = value_from_json(setting.kind, raw, at=at)
        except ConfigError as error:
            self.problems.append(str(error))
            return
        values = self.source.values
        if at in _IMPLIED:
            values.setdefault(_IMPLIED[at], True)
        before = values.get(setting.path)
        # As in Consul, the newer of two keys takes precedence, wherever it is in the file.
        newer, older = sorted((at, self._keys.get(setting.path, at)), key=setting.keys.index)
        if isinstance(before, tuple) and isinstance(value, tuple):
            value = (*before, *value)
        elif newer != older and before != value:
            self.source.warnings.append(f"{older} is ignored: {newer} takes precedence")
            if at == older:
                return
        values[setting.path], self._keys[setting.path] = value, newer

    def _ca_config(self, fields: Mapping[str, object]) -> None:
        """Read `connect.ca_config`, in which Consul accepts any field, and the API's names too."""
        for key, raw in fields.items():
            path = f"{CA_CONFIG}.{key}"
            if (setting := _CA_SETTINGS.get(path.lower().replace("_", ""))) is None:
                self.source.warnings.append(f"{path} is ignored: the CA does not support it")
            elif raw is not None:
                self._setting(setting, str(raw) if isinstance(raw, int) else raw, at=setting.path)

    def _unknown(self, prefix: str, key: str, path: str) -> None:
        if path in DEFINITIONS:
            return
        from svcmesh.config.suggestions import key_hint  # rarely needed

        known = [*BY_KEY, *GROUPS, *UNSUPPORTED_BY_PATH, *DEFINITIONS]
        self.problems.append(f"invalid config key {prefix}{key}{key_hint(path, known)}")

    def _one(self, raw: object, read: Callable[..., None], *, where: str) -> None:
        # Differs from Consul, which rejects repeated `service { }` blocks.
        for item in raw if isinstance(raw, list) else [raw]:
            self._read(item, read, where=where)

    def _each(self, raw: object, read: Callable[..., None], *, where: str) -> None:
        if not isinstance(raw, list):
            self.problems.append(f"{where}: expected array of objects")
            return
        for index, item in enumerate(raw):
            self._read(item, read, where=f"{where}[{index}]")

    def _read(self, raw: object, read: Callable[..., None], *, where: str) -> None:
        try:
            read(raw, where=where)
        except ConfigError as error:
            self.problems.append(str(error))

    def _check(self, raw: object, *, where: str) -> None:
        definition = parse_check_definition(
            raw, where=where, strict=True, on_discard=self.source.discarded.append
        )
        self.source.checks.append(definition)
        self.source.warnings += definition.warnings()
        self._warn_about_token(raw, where=where)

    def _service(self, raw: object, *, where: str) -> None:
        on_discard = self.source.discarded.append
        definition = parse_service_definition(raw, where=where, strict=True, on_discard=on_discard)
        try:
            sidecar = sidecar_of(definition, port=1, on_discard=on_discard)
        except FieldError as error:
            raise ConfigError(f"{where}.connect.sidecar_service: {error}") from None
        self.source.services.append(definition)
        self.source.warnings += definition_warnings(definition)
        for check in (*definition.checks, *(sidecar.checks if sidecar else ())):
            self.source.warnings += check.warnings()
        self._warn_about_token(raw, where=where)

    def _watch(self, raw: object, *, where: str) -> None:
        self.source.watches.append(parse_watch_definition(raw, where=where))

    def _entry(self, raw: object, *, where: str) -> None:
        options = DecodeOptions(where=where, accepts_snake_case=True)
        try:
            self.source.entries.append(parse_entry(JsonFields(raw, options)))
        except (FieldError, IntentionError) as error:
            # An unsupported entry, such as one for gateways, must not prevent startup.
            self.source.warnings.append(f"{where} is ignored: {error}")

    def _warn_about_token(self, raw: object, *, where: str) -> None:
        """Add a warning to `unused_tokens` for each ACL token in a service or check definition.

        Outside coexistence mode such tokens are ignored, because configuration files are trusted.
        """
        assert isinstance(raw, dict)
        for name, value in raw.items():
            key = name.lower()
            if key == "token" and value:
                self.source.unused_tokens.append(
                    f"{where}.token is ignored: definitions in files need no token"
                )
            elif key in {"check", "checks"}:
                for check in value if isinstance(value, list) else [value or {}]:
                    self._warn_about_token(check, where=f"{where}.{key}")


def _describe_json(raw: object) -> str:
    if isinstance(raw, list) and raw and all(isinstance(item, dict) for item in raw):
        return f"{len(raw)} objects"
    return json_kind(raw)
