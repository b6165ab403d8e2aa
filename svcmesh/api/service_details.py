"""`/v1/catalog/details`: what the web UI filters and compares services by. Not in Consul."""

from collections.abc import Generator

from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.blocking import Read
from svcmesh.api.common.endpoints import Endpoints
from svcmesh.api.common.permissions import CATALOG
from svcmesh.api.components import Call
from svcmesh.catalog.history.versions import version_of
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.topics import INSTANCES, service_topic
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.http.lists import IncrementalJson, Rows
from svcmesh.routing.selectors import location_of


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add_diagnostic_read("/v1/catalog/details", details, CATALOG)


def details(call: Call) -> Read:
    """List each service with the distinct versions, addresses and metadata of its instances.

    With `?service=`, list the version and locality of each instance of that service instead.
    """
    view, acl_filter = call.components.view, result_filter_of(call)
    if service := call.param("service"):
        return Read(
            (service_topic(service),),
            lambda: Rows(view.service(service), _instance_json, keep=acl_filter.instances),
        )

    def build() -> Generator[None, None, Rows]:
        found: list[object] = []
        for name in list(acl_filter.by_service(view.service_tags())):
            versions, addresses, meta = set[str](), set[str](), set[str]()
            for row in filter(acl_filter.instances, view.service(name)):
                record = row.record
                versions.add(version_of(record))
                addresses.add(join_host_port(record.address or row.node.body.address, record.port))
                meta.update(f"{key}={value}" for key, value in record.meta.items())
                yield
            fields = {"Versions": versions - {""}, "Addresses": addresses, "Meta": meta}
            found.append({"Name": name} | {key: sorted(values) for key, values in fields.items()})
        return Rows(found, lambda row: row)

    return Read((INSTANCES,), lambda: IncrementalJson(build))


def _instance_json(row: ServiceRow) -> dict[str, str]:
    locality = location_of(row).locality
    return {
        "Node": row.node.name,
        "ServiceID": row.record.id,
        "Version": version_of(row.record),
        "Region": "" if locality is None else locality.region,
        "Zone": "" if locality is None else locality.zone,
    }
