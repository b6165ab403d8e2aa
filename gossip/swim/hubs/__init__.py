"""Keeps a pool working when firewalls separate members that all reach a few *hubs*.

SWIM assumes that every member reaches every other. The application can name hubs, for which that
is really true. A member that cannot reach another one, although a hub can, declares itself a
*dependent* in its metadata. The remaining members, including the hubs, form the *mesh*, in which
SWIM runs as usual. On an open network, every member is in the mesh.

    topology.py     who the hubs and dependents are, and which hubs serve which dependent
    pings.py        before a member accuses another, it asks whether a hub reaches that member
    paths.py        finds blocked paths, and decides whether the local member is a dependent
    watch.py        hubs detect the failures of dependents, which no other member can judge
    forwarding.py   hubs pass every rumor on to dependents, at the bounded rate of `fanout.py`
    verdicts.py     a member that was cut off cannot declare a reachable one dead

All of this uses memberlist's messages, so other implementations can stay in the pool.
"""
