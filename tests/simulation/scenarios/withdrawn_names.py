"""Steps that withdraw a name."""

from tests.simulation.scenarios.outages import outages

BLUE = {"Targets": [{"Name": "blue.web", "Weight": 1}]}


def act(cluster, s1, c1, steps):
    """Run `steps` on the instances `a` and `b` of `web`, which run on `c1`."""
    actions = {
        "register": lambda id_: c1.register("web", 80, ID=id_, Tags=["blue"]),
        "untag": lambda id_: c1.register("web", 80, ID=id_),
        "fail": lambda id_: c1.put(f"agent/check/fail/service:{id_}"),
        "remove-check": lambda id_: c1.put(f"agent/check/deregister/service:{id_}"),
        "deregister": lambda id_: c1.put(f"agent/service/deregister/{id_}"),
        "crash": lambda id_: c1.put(f"agent/service/deregister/{id_}?failed=status+1"),
        "maint": lambda id_: c1.put(f"agent/service/maintenance/{id_}?enable=true"),
        "unmaint": lambda id_: c1.put(f"agent/service/maintenance/{id_}?enable=false"),
        "maint-host": lambda: c1.put("agent/maintenance?enable=true"),
        "leave": c1.leave,
        "start": c1.start,
        "restart": c1.restart,
        "kill": lambda: (c1.kill(), cluster.advance(30)),
        "force-leave": lambda: s1.put("agent/force-leave/c1"),
        "wait": lambda: cluster.advance(20),
    }
    for step in steps.split(", "):
        name, *arguments = step.split()
        actions[name](*arguments)
        cluster.advance(0.5)


def assert_state(node, is_outage):
    assert (outages(node), outages(node, "withdrawn")) == (
        ["web"] * is_outage,
        ["web"] * (not is_outage),
    )
