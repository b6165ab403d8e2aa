"""Declares a setting's key, type, default, range, flag and description in one place.

`settings/` declares every setting as a field of a frozen dataclass:

    udp_answer_limit: int = setting("dns_config.udp_answer_limit", INT, 3, doc="Maximum ...")

That one line defines the key in configuration files, the optional flag, a validated attribute of
the configuration, an entry in `docs/reference/configuration.md`, and whether a reload applies the
setting.
"""

from collections.abc import Iterator, Mapping
from dataclasses import field, fields, replace
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct, structs

from svcmesh.config.join_sources import without_secrets
from svcmesh.config.values import Kind, Value, value_text

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


Synonyms = tuple[tuple[Value, Value], ...]

_SETTING: Final = "setting"
_GROUP: Final = "group"
_PLACE: Final = "place"


class Range(Struct, frozen=True, kw_only=True):
    """Allowed range of a number, or of a duration in seconds. A bound of None is unlimited."""

    least: float | None = None
    above: float | None = None
    """Exclusive lower bound. `least` and `most` are inclusive."""
    most: float | None = None

    def problem(self, value: float) -> str | None:
        """Return an error message if `value` is out of range (in Consul's wording), or None."""
        if self.above is not None and value <= self.above:
            return f"must be greater than {'zero' if self.above == 0 else self.above}"
        if self.least is not None and value < self.least:
            least = "zero" if self.least == 0 else self.least
            return f"cannot be {value_text(value)}. Must be greater than or equal to {least}"
        if self.most is not None and value > self.most:
            most = value_text(type(value)(self.most))
            return f"cannot be {value_text(value)}. Must be at most {most}"
        return None

    def text(self, kind: Kind) -> str:
        """Describe the range for the configuration reference, such as `at least 0`."""
        bounds = {"above": self.above, "at least": self.least, "at most": self.most}
        return ", ".join(
            f"{label} {value_text(float(bound) if kind is Kind.DURATION else int(bound))}"
            for label, bound in bounds.items()
            if bound is not None
        )


ANY: Final = Range()
"""No restriction: every number is valid."""
NOT_NEGATIVE: Final = Range(least=0)
POSITIVE: Final = Range(above=0)
MINUS_ONE_IS_UNLIMITED: Final[Synonyms] = ((-1, 0),)

# Short aliases for use in setting declarations.
S, INT, BOOL, DUR, STRINGS = (
    Kind.STRING, Kind.INTEGER, Kind.BOOLEAN, Kind.DURATION, Kind.STRINGS,
)  # fmt: skip


class Setting(Struct, frozen=True):
    """The declaration of one configuration setting.

    A `default` of None means that the value is derived from other settings or from the host, as
    described in `doc`.
    """

    path: str
    """Key in a configuration file, with dots for nested objects."""
    kind: Kind
    default: Value | None
    doc: str
    flag: str = ""
    reloadable: bool = False
    """Whether a reload applies a new value. Otherwise a restart is required."""
    within: Range | None = None
    choices: tuple[str, ...] = ()
    """Allowed values, compared case-insensitively. Empty allows any value."""
    is_secret: bool = False
    """Whether to mask the value in logs and reload reports."""
    aliases: tuple[str, ...] = ()
    """Keys in other Consul versions. A dotted key is newer than `path`, and any other is older."""
    synonyms: Synonyms = ()
    """Special values that Consul accepts, each with the ordinary value that it stands for."""

    @property
    def keys(self) -> list[str]:
        """All keys of this setting, newest first."""
        newer = [alias for alias in self.aliases if "." in alias]
        return [*newer, self.path, *(alias for alias in self.aliases if alias not in newer)]

    @property
    def default_text(self) -> str:
        """The default in configuration file syntax, or "" if there is none."""
        return "" if self.default in (None, "", (), {}) else value_text(self.default)

    def problem(self, value: Value) -> str | None:
        """Return an error message if `value` is outside the range or choices, or None."""
        if self.within is not None:
            assert isinstance(value, (int, float)), self.path
            if problem := self.within.problem(value):
                # Match Consul's wording: `retry_max cannot be -1`, but `retry_interval: must be`.
                return f"{self.path}{' ' if problem.startswith('cannot') else ': '}{problem}"
        if self.choices and str(value).lower() not in [choice.lower() for choice in self.choices]:
            return f'{self.path}: must be one of {", ".join(self.choices)}, got "{value}"'
        return None

    def show(self, value: Value | None) -> str:
        """Format a value for display, masking secrets."""
        if value is None:
            return "not set"
        if self.path.startswith(("start_join", "retry_join")) and isinstance(value, tuple):
            value = tuple(without_secrets(str(text)) for text in value)
        return "(hidden)" if self.is_secret else value_text(value) or "none"


def setting(
    path: str,
    kind: Kind,
    default: Value | None,
    *,
    doc: str,
    flag: str = "",
    reloadable: bool = False,
    within: Range | None = None,
    choices: tuple[str, ...] = (),
    is_secret: bool = False,
    aliases: tuple[str, ...] = (),
    synonyms: Synonyms = (),
) -> Any:  # noqa: ANN401 -- stands in for a field of any type
    """Declare a field of a configuration class as a setting."""
    declared = Setting(
        path, kind, default, doc, flag, reloadable, within, choices, is_secret, aliases, synonyms
    )
    return field(metadata={_SETTING: declared}, repr=not is_secret)


def group(cls: type, *, place: str = "") -> Any:  # noqa: ANN401 -- like `setting`
    """Declare a field that holds a nested group of settings, an instance of `cls`.

    `place` is a path prefix for a group that overrides general settings. For example,
    `place="tls.https"` turns the `cert_file` of `cls` into the setting `tls.https.cert_file`. Such
    settings have no defaults, so pass their effective values to `build` in `known`.
    """
    return field(metadata={_GROUP: cls, _PLACE: place})


def settings_of(cls: type) -> Iterator[Setting]:
    """Yield all settings of a configuration class in order, including nested groups."""
    for attribute in fields(cls):
        if _SETTING in attribute.metadata:
            yield attribute.metadata[_SETTING]
        elif _GROUP in attribute.metadata:
            place = attribute.metadata[_PLACE]
            for inner in settings_of(attribute.metadata[_GROUP]):
                yield _override_of(inner, place) if place else inner


def _override_of(original: Setting, place: str) -> Setting:
    doc = f"Overrides `{original.path}` for `{place}` only."
    return structs.replace(
        original,
        path=f"{place}.{original.path}",
        default=None,
        doc=doc,
        aliases=(),
        # An empty choice inherits the general setting, so it must not stand for a fixed value.
        choices=original.choices and (*original.choices, ""),
        synonyms=tuple((given, meant) for given, meant in original.synonyms if given != ""),
    )


def build(cls: type, values: Mapping[str, Value], known: Mapping[str, object]) -> Any:  # noqa: ANN401 -- an instance of `cls`
    """Instantiate a configuration class and its nested groups from validated values.

    A field takes its value from `known` if present there, and otherwise from `values`. Both are
    keyed by setting path. Fields that are not settings are looked up in `known` by name.
    """
    arguments: dict[str, object] = {}
    for attribute in fields(cls):
        declared: Setting | None = attribute.metadata.get(_SETTING)
        name = declared.path if declared else attribute.name
        if name in known:
            arguments[attribute.name] = known[name]
        elif declared:
            arguments[attribute.name] = values[declared.path]
        else:
            inner = known
            if place := attribute.metadata[_PLACE]:
                start = f"{place}."
                inner = {
                    path.removeprefix(start): value
                    for path, value in known.items()
                    if path.startswith(start)
                }
            arguments[attribute.name] = build(attribute.metadata[_GROUP], values, inner)
    return cls(**arguments)


def matching_fields(cls: type, source: object) -> dict[str, Any]:
    """Return the attributes of `source` whose names match fields of the dataclass `cls`."""
    return {
        attribute.name: getattr(source, attribute.name)
        for attribute in fields(cls)
        if hasattr(source, attribute.name)
    }


def merged[C: "DataclassInstance"](running: C, reloaded: C) -> C:
    """Return `reloaded` with every non-reloadable setting reset to its value in `running`.

    Fields that are not settings, such as service definitions, come from `reloaded`.
    """
    overrides: dict[str, object] = {}
    for attribute in fields(running):
        declared: Setting | None = attribute.metadata.get(_SETTING)
        before = getattr(running, attribute.name)
        if declared and not declared.reloadable:
            overrides[attribute.name] = before
        elif _GROUP in attribute.metadata:
            overrides[attribute.name] = merged(before, getattr(reloaded, attribute.name))
    return replace(reloaded, **overrides)
