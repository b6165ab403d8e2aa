"""Planned changes to services.

Each event is a generator, and other events can run wherever it yields. An event has a service of
its own, except that `web` runs on every client.
"""

from math import inf

from tests.simulation.week.site import CHECK_INTERVAL_S, DRAIN_S


def deploy(site):
    """Restart every instance under its ID, then once more to roll back."""
    # docs/discovery/rolling-deployments.md
    for _ in range(2):
        for instance in site.find("web"):
            site.stop(instance)
            site.start(instance)
            site.cluster.advance(DRAIN_S)
        yield


def canary(site):
    # docs/discovery/routing-recipes.md#a-canary-release-from-0-to-100
    old = site.deploy("shop", site.clients()[:2])
    site.route("shop", {"canary": 0, "": 100})
    (new,) = site.deploy("shop", [site.rng.choice(site.clients()[:2])], "canary")
    site.route("shop", {"canary": 50, "": 50})
    yield
    site.route("shop", {"canary": 100, "": 0}, Failover=["shop"])
    yield
    if site.rng.random() < 0.5:
        site.route("shop", {"canary": 0, "": 100})
        site.pause(1, 5)
        site.stop(new)
        site.route("shop", {})
    else:
        site.stop(*old)
        site.route("shop", {})
        new.tag = ""
        site.register(new)
    yield
    _remove(site, "shop")


def blue_green(site):
    """Switch a name between two tags, each of which a load balancer keeps looking up."""
    nodes = site.clients()[:2]
    blue = site.deploy("api", nodes, "blue")
    site.route("api", {"blue": 1})
    site.deploy("api", nodes, "green")
    site.names += ["blue.api.service", "green.api.service"]
    yield
    site.route("api", {"green": 1})
    site.pause(1, 10)
    site.stop(*blue)
    yield
    site.deploy("api", nodes, "blue")
    site.route("api", {"blue": 1})
    yield
    _remove(site, "api")


def scale_to_zero(site):
    workers = site.deploy("worker", site.clients()[:2])
    site.pause(3, 15)
    for worker in workers:
        site.stop(worker)
    yield
    site.deploy("worker", site.clients()[:1])
    yield
    _remove(site, "worker")


def short_job(site):
    """Run a job several times under one ID, while a poller keeps asking for it."""
    (job,) = site.deploy("job", [site.rng.choice(site.clients()[:2])])
    for _ in range(2):
        site.pause(1, 10)
        site.stop(job)
        site.pause(1, 10)
        site.start(job)
    site.stop(job)
    yield
    _remove(site, "job")


def retire_service(site):
    """Retire a service that a forgotten client keeps asking for."""
    # docs/discovery/lookups.md#retire-a-service
    instances = site.deploy("legacy", site.clients()[:2])
    site.pause(3, 15)
    for instance in instances:
        _set_maintenance(instance, "true")
    yield
    site.exit(*instances)
    site.pause(0, 20)
    site.stop(*instances)
    yield
    _remove(site, "legacy")


def maintain_service(site):
    """Stop an instance while it is in maintenance. It may be the only one."""
    # docs/discovery/services.md#maintenance-mode
    instance, *_ = site.deploy("db", site.clients()[: site.rng.randint(1, 2)])
    site.pause(3, 15)
    _set_maintenance(instance, "true")
    site.cluster.advance(DRAIN_S)
    site.exit(instance)
    yield
    site.listen(instance)
    site.cluster.advance(2 * CHECK_INTERVAL_S)
    _set_maintenance(instance, "false")
    site.wait_until_passing(instance)
    yield
    _remove(site, "db")


def _set_maintenance(instance, enable):
    instance.serves_since = inf
    instance.node.put(f"agent/service/maintenance/{instance.id}?enable={enable}")


def _remove(site, service):
    """Remove a service's clients, its policy and its instances."""
    site.names[:] = [name for name in site.names if service not in name.split(".")]
    if service in site.policies:
        site.route(service, {})
    site.stop(*site.find(service))


EVENTS = (deploy, canary, blue_green, scale_to_zero, short_job, retire_service, maintain_service)
