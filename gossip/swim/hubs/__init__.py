"""Keeps a pool working when firewalls separate members that all reach a few *hubs*.

SWIM assumes that every member reaches every other. The application can name hubs: members that do
reach all others. A member that cannot reach a peer, although a hub can, declares itself a
*dependent* in its metadata. The remaining members, including the hubs, form the *mesh*: they reach
each other directly, and run SWIM as usual. The term is unrelated to a service mesh. On a network
without firewalls, every member is in the mesh.

    topology.py     who the hubs and dependents are, and which dependents the hubs serve
    pings.py        before a member accuses another, it asks whether a hub reaches that member
    paths.py        finds blocked paths, and decides whether the local member is a dependent
    watch.py        hubs detect the failures of dependents, which other members may not reach
    forwarding.py   hubs pass every rumor on to dependents, at the bounded rate of `fanout.py`
    direct.py       finds a dependent's direct paths, which are used when no hub serves it
    outage.py       tells a partition from a firewall when no hub is within reach

All of this uses memberlist's messages, so other implementations can stay in the pool.
"""
