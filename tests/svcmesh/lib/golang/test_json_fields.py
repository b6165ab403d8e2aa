import gc
from weakref import ref

from svcmesh.lib.golang.json_fields import JsonFields


class Key(str):
    """A string that supports weak references."""


def test_a_long_name_of_a_field_is_not_remembered() -> None:
    name = Key("x" * 1000)
    followed = ref(name)
    JsonFields({name: 1})
    del name
    gc.collect()
    assert followed() is None
