"""The service's registration, which the workers and the gunicorn master process share."""

import os

from svcmesh.client import Registration


def shop_registration() -> Registration:
    return Registration("shop", port=int(os.environ.get("PORT", "8000")), tags=["http"])
