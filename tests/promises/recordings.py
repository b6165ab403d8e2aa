"""Finds the files that were recorded for earlier releases."""

from pathlib import Path


def recordings(name, folder=Path(__file__).parent):
    """Return the file `name` of each release that has one, from the oldest to the newest."""
    return sorted(folder.glob(f"*/{name}"), key=_release_number)


def _release_number(path):
    return [int(part) for part in path.parent.name.split(".")]
