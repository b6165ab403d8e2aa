"""Checks that catch steps forgotten when a new check type is added."""

import importlib
import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import fields

from svcmesh.services import probes
from svcmesh.services.definitions.check_parsing import check_to_json, parse_check_definition
from svcmesh.services.probes.kind import Header, Probe, Texts
from svcmesh.services.probes.kinds import KINDS, probe_to_json

EXAMPLES = {str: "x", bool: True, Texts: ("a", "b"), Header: (("A", ("b", "c")),)}
EXAMPLES[tuple[int, ...]] = (200, 401)


def test_every_kind_is_in_the_list() -> None:
    modules = [
        importlib.import_module(f"{probes.__name__}.{module_info.name}")
        for module_info in pkgutil.iter_modules(probes.__path__)
    ]
    classes = {
        value for module in modules for value in vars(module).values() if hasattr(value, "TYPE")
    }
    # A subclass of a listed kind is a variant that the agent chooses; definitions never name it.
    variants = {cls for cls in classes if {*cls.__mro__[1:]} & {*KINDS}}
    assert classes - variants - {Probe} == {*KINDS}, "add it to KINDS in probes/kinds.py"


@pytest.mark.parametrize("kind", KINDS)
def test_probe_definition_round_trips_through_json(kind: type[Probe]) -> None:
    needed = {name for name in (*vars(Probe), *Probe.__annotations__) if name[0] != "_"}
    assert needed - {*dir(kind)} == set()
    types = {field.type for field in fields(kind)}
    assert types - {*EXAMPLES} == set(), "svcmesh/services/probes/kind.py says what fields may be"
    probe = kind(**{field.name: EXAMPLES[field.type] for field in fields(kind)})
    given = {"Name": "c", "Interval": "9s", **probe_to_json(probe)}
    definition = parse_check_definition(given, where="", strict=True)
    assert (definition.source, definition.type) == (probe, kind.TYPE)
    assert parse_check_definition(check_to_json(definition), where="", strict=True) == definition


@pytest.mark.parametrize("kind", KINDS)
def test_check_type_is_documented(kind: type[Probe]) -> None:
    manual = Path(__file__).parents[4] / "docs/reference/service-definitions.md"
    settings = {name.replace("_", "") for name in re.findall(r"`(\w+)`", manual.read_text())}
    assert fields(kind)[0].encode_name.lower() in settings, (
        "add a row to docs/reference/service-definitions.md"
    )


def test_importing_probe_types_does_not_import_asyncio() -> None:
    program = "import sys, svcmesh.services.probes.kinds; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "asyncio" not in loaded.stdout.split(), "import it in `probe`, not at the top"
