"""Small helpers that several test modules use."""

WEB = "web.service.consul"


def data(records: list[str]) -> list[str]:
    """Return the last field of each record: an address, a name or a text."""
    return [line.split()[-1].rstrip(".") for line in records]
