"""Reads the free-form `Config` object of a proxy, an upstream or `proxy-defaults`."""

from typing import Any, Final

from svcmesh.lib.golang.json_fields import JsonFields

# orjson encodes at most 254 levels, including the objects and lists around each `Config`.
PROXY_DEPTH_MAX: Final = 253
DEFAULTS_DEPTH_MAX: Final = 252
UPSTREAM_DEPTH_MAX: Final = 251


def read_proxy_config(fields: JsonFields, depth_max: int) -> dict[str, object]:
    """Read the field `Config`.

    Raises:
        FieldError: It is not an object, or has more than `depth_max` levels of objects and lists.
    """
    config = fields.mapping("Config")
    level: list[Any] = [config]
    for _ in range(depth_max):
        level = [
            item
            for outer in level
            for item in (outer.values() if isinstance(outer, dict) else outer)
            if isinstance(item, dict | list)
        ]
        if not level:
            return config
    raise fields.error(f"Config: nested more than {depth_max} levels deep")
