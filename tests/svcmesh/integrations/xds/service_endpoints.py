"""Builds the xDS endpoints of a catalog view."""

from typing import Any

from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.view import CatalogView
from svcmesh.config import load_config
from svcmesh.integrations.xds.endpoints import ServiceEndpoints
from svcmesh.integrations.xds.messages import endpoint
from tests.support.builders import new_instances, new_service_endpoints
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.dns.views import view_with_web

READY = Readiness(Sync.COMPLETE)
WEB = endpoint("10.0.0.1", 80, 10)


def following(
    view: CatalogView | None = None, *, readiness: Readiness = READY, **more: Any
) -> ServiceEndpoints:
    """Build `ServiceEndpoints` for a catalog. `more` is passed to `Instances`."""
    view, config = view or view_with_web(), load_config({"dev": True}, [])
    sources = {"resolver": None, "queries": FakeAgent().queries, **more}
    return new_service_endpoints(
        config, view, new_instances(config, view, readiness=readiness, **sources)
    )
