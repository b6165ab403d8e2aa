"""Join targets: `host`, `host:port` or `[v6]:port`, with an optional `name/` prefix (8.7)."""


class TargetError(ValueError):
    """A join target cannot be parsed or resolved. The message is meant for operators."""


def split_target(target: str, *, default_port: int) -> tuple[str, int]:
    """Split a join target into host and port, ignoring any `name/` prefix.

    Raises:
        TargetError: The host is missing, or a port is given that is not a number from 1 to 65535.
    """
    rest = target.rpartition("/")[2].strip()
    if rest.startswith("["):
        host, _, tail = rest[1:].partition("]")
        port_text = tail.removeprefix(":") if tail else ""
    elif rest.count(":") == 1:
        host, _, port_text = rest.partition(":")
    else:
        host, port_text = rest, ""
    if not host:
        raise TargetError(f"no host in {target!r}")
    if not port_text:
        return host, default_port
    if not (port_text.isascii() and port_text.isdigit() and 0 < int(port_text) <= 65535):
        raise TargetError(f"bad port in {target!r}")
    return host, int(port_text)
