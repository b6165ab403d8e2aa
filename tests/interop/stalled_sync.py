"""Runs the CLI. An agent does not finish its first sync while its `data_dir` has a file `stall`."""

import sys
from pathlib import Path

from cli.main import main
from svcmesh.catalog.replica.repair.syncing import SyncState

if __name__ == "__main__":
    stall = Path(sys.argv[sys.argv.index("-data-dir") + 1], "stall")
    note_agreement = SyncState.note_agreement

    def note_unless_stalled(*args, **options):
        if not stall.exists():
            note_agreement(*args, **options)

    SyncState.note_agreement = note_unless_stalled
    sys.exit(main())
