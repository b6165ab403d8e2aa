from pathlib import Path

from svcmesh.config.reference import reference
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.config.unsupported import UNSUPPORTED

FILE = Path(__file__).parents[3] / "docs" / "configuration.md"


def test_configuration_page_is_up_to_date() -> None:
    assert FILE.read_text() == reference(), "run `make docs`"


def test_the_reference_names_every_setting_once() -> None:
    text = FILE.read_text()
    for setting in SETTINGS:
        assert text.count(f"**`{setting.path}`**") == 1, setting.path
    for key in UNSUPPORTED:
        assert f"`{key.path}`" in text, key.path
