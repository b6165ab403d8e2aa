"""Errors raised by catalog writes."""

from svcmesh.errors import ConfigError


class RecordTooLargeError(ConfigError):
    """The encoded record exceeds the size limit. The catalog is unchanged."""

    def __init__(self, size_bytes: int, bytes_max: int) -> None:
        super().__init__(f"record: {size_bytes} bytes encoded, at most {bytes_max} are allowed")


class CatalogFullError(ConfigError):
    """The write would exceed the limit on records or writers. The catalog is unchanged."""

    def __init__(self, count_max: int, what: str = "records") -> None:
        super().__init__(f"catalog: at most {count_max} {what} are allowed")
