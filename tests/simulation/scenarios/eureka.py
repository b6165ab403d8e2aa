"""Reads an agent's Eureka registry."""

from tests.simulation.eureka import EurekaRequest

EUREKA = {"ports": {"eureka": 8761}}


def statuses(node, path=""):
    applications = EurekaRequest(node, "GET", path).wait().json["applications"]["application"]
    instances = (one for app in applications for one in app["instance"])
    return {one["ipAddr"]: one["status"] for one in instances}
