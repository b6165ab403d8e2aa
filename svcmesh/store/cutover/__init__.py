"""How the store of a group of ours takes the place of Consul's, and the other way round.

`cutover_state.py` is what is said of whose store counts, and `pause_tracker.py` how guests hear it and say that
they let requests wait. `attempt.py` decides what is next in the seconds in which nobody's counts.
What is asked of Consul then is `svcmesh/migration/cutover/`.
"""
