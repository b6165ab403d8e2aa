import gc
from weakref import ref

from svcmesh.lib.golang.json_fields import JsonFields


class Key(str):
    """A string that supports weak references."""


def test_long_field_name_is_not_cached() -> None:
    name = Key("x" * 1000)
    reference = ref(name)
    JsonFields({name: 1})
    del name
    gc.collect()
    assert reference() is None
