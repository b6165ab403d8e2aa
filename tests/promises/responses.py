"""Compares an agent's responses with recorded ones."""

from tests.interop.processes import wait_until
from tests.promises.stored_data import read


def extends(new, old):
    """Return whether the response `new` equals `old`, except for additional fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(key in new and extends(new[key], value) for key, value in old.items())
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(extends, new, old, strict=True))
    return new == old


def expect(agent, path, recorded):
    wait_until(
        lambda: extends(read(agent, path), recorded),
        what=lambda: f"{path} on {agent.name} is {recorded}; got {read(agent, path)}",
    )
