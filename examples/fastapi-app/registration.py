"""The service's registration, which the workers and the gunicorn master process share."""

import os

from svcmesh.client import Registration


def shop_registration() -> Registration:
    """Get traffic once /health responds, and leave it five seconds before the server stops."""
    port = int(os.environ.get("PORT", "8000"))
    check = {"HTTP": f"http://127.0.0.1:{port}/health", "Interval": "2s"}
    return Registration("shop", port=port, tags=["http"], checks=[check], drain_s=5)
