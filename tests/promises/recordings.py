"""Finds the files that were recorded for earlier releases.

A directory is named after its release, followed by the commit if several had that version number.
"""

import tarfile
from pathlib import Path

RECORDINGS = Path(__file__).parent


def recordings(name, folder=RECORDINGS):
    """Return the file `name` of each release that has one, from the oldest to the newest."""
    return sorted(sorted(folder.glob(f"*/{name}")), key=_release_number)


def _release_number(path):
    return [int(part) for part in path.parent.name.partition("-")[0].split(".")]


def extract(recording, folder):
    with tarfile.open(recording) as archive:
        archive.extractall(folder, filter="fully_trusted")
