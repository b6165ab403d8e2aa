from pathlib import Path

from svcmesh import client
from tests.references.python_client import SECTIONS, exceptions, reference

PAGE = Path(__file__).parents[2] / "docs/reference/python-client-reference.md"


def test_client_reference_is_up_to_date() -> None:
    assert PAGE.read_text() == reference(), "run `make docs`"


def test_every_public_class_is_in_the_reference() -> None:
    listed = {*" ".join(SECTIONS.values()).split(), *(kind.__name__ for kind in exceptions())}
    classes = {name for name in client.__all__ if isinstance(getattr(client, name), type)}
    assert classes == listed
