"""The node health that the view gets while a rebooted node's records are on their way."""

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import NodeUnbound
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.identity import Bindings
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.reboots import Reboots

NODE = NodeId("id")


def health_changes(steps: str) -> str:
    """Run steps, and return "+" or "-" for each change of health, or "." for a step with none.

    A removal of the node is "x". The steps are `alive:BOOT_EPOCH`, `records:EPOCH`, `failed`
    and `gone`.
    """
    bindings, logs = Bindings("own"), dict[NodeId, Log]()
    reboots, shown = Reboots(bindings, logs.get), []
    for step in steps.split():
        kind, _, number = step.partition(":")
        changes = getattr(bindings, kind)("n1") if kind in ("failed", "gone") else []
        if kind == "alive":
            reboots.note_member(NODE, int(number))
            changes = bindings.alive("n1", NODE, is_peer=True)
        elif kind == "records":
            logs[NODE] = Log(Origin(NODE, int(number)))
        found = [one for change in changes for one in reboots.correct(change)]
        found += reboots.update(NODE)
        signs = ("x" if isinstance(one, NodeUnbound) else "-+"[one.is_alive] for one in found)
        shown.append("".join(signs) or ".")
    return " ".join(shown)


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("alive:0 records:1 failed alive:0", "+ . - +"),
        ("alive:0 records:1 failed alive:2 records:2", "+ . - . +"),
        ("alive:0 records:1 failed records:2 alive:2", "+ . - . +"),
        ("alive:0 records:1 alive:2 records:3", "+ . - +"),
        ("alive:0 records:1 alive:2 failed records:2 alive:2", "+ . - . . +"),
        ("alive:0 records:1 alive:2 alive:0", "+ . - +"),
        ("alive:2 records:1 records:2", "+ - +"),
        ("records:1 alive:2 records:2", ". - +"),
        ("alive:2 records:2 failed alive:2", "+ . - +"),
        ("records:1 alive:2 gone alive:0", ". - x +"),
        ("alive:0 records:1 alive:2 failed alive:0", "+ . - . +"),
    ],
)
def test_node_is_alive_only_with_records_of_its_present_boot(steps: str, expected: str) -> None:
    assert health_changes(steps) == expected
