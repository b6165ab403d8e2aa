import re
from pathlib import Path

from svcmesh.config.reference import reference
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.config.sources import read_fragments
from svcmesh.config.unsupported import UNSUPPORTED

FILE = Path(__file__).parents[3] / "docs/reference/configuration.md"


def test_configuration_page_is_up_to_date() -> None:
    assert FILE.read_text() == reference(), "run `make docs`"


def test_the_reference_names_every_setting_once() -> None:
    text = FILE.read_text()
    for setting in SETTINGS:
        assert text.count(f"**`{setting.path}`**") == 1, setting.path
        assert f'<a id="{setting.path}"></a>' in text
    for key in UNSUPPORTED:
        assert f"`{key.path}`" in text, key.path


def test_descriptions_link_to_other_settings_by_their_full_path() -> None:
    assert "that exceed [`dns_config.response_rate_limit`](#dns_config.response_rate_limit)" in (
        reference()
    )


def test_examples_contain_only_known_settings() -> None:
    examples = re.findall(r"```hcl\n(.*?)```", reference(), re.DOTALL)
    assert examples
    for example in examples:
        assert list(read_fragments({"hcl": [example]})), example
