"""Celery tasks. Run a worker with `celery -A tasks worker`.

Messages and results are files in `$CELERY_DIR`, so the example needs no broker. Use a real one in
production: a worker exits if it reads a file that is still being written.
"""

import os
from pathlib import Path

from celery import Celery
from discovery import client, read_stock

from svcmesh.client import LockBusyError

directory = Path(os.environ.get("CELERY_DIR", "celery-data")).absolute()
for name in ("queue", "results"):
    (directory / name).mkdir(parents=True, exist_ok=True)

app = Celery("tasks", broker="filesystem://", backend=f"file://{directory / 'results'}")
app.conf.broker_transport_options = {
    "data_folder_in": str(directory / "queue"),
    "data_folder_out": str(directory / "queue"),
    "control_folder": str(directory / "control"),
    "polling_interval": 0.1,
}


@app.task
def check_stock() -> dict[str, str | int]:
    return {"stock": read_stock(), "worker": os.getpid()}


@app.task
def nightly_report() -> str:
    """Run on one worker at a time. If the agent is down, the task fails and is not skipped."""
    try:
        with client.lock("jobs/nightly-report", wait_s=0):
            return f"report: {read_stock()}"
    except LockBusyError:
        return "skipped: another worker is running it"
