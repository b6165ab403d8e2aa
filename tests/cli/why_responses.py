"""Responses of the stub API for `svcmesh why`."""

FOUND = {
    "Node": "n7",
    "Status": "failed",
    "Address": "127.0.0.9:8301",
    "Incarnation": 7,
    "Timeline": [
        {"At": "2023-11-14T22:13:20.250Z", "Text": "suspected by n3: no answer"},
        {"At": "2023-11-14T22:13:21.750Z", "Text": "declared failed by n3: no answer"},
    ],
}


def list_in_datacenters(api, service, *names):
    places = [{"Datacenter": name} for name in names]
    api.answer("/v1/catalog/datacenters", ["dc1", "dc2", "dc3"])
    api.answer("/v1/catalog/services", [{"Service": service, "Datacenters": places}])
