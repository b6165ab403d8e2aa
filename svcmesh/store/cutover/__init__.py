"""The protocol for the store cutover from Consul to svcmesh, and for its rollback.

`cutover_state.py` represents which store is authoritative. `pause_tracker.py` distributes that
state to agents in coexistence mode and collects their confirmations that requests are paused.
`attempt.py` decides each step while neither store is authoritative. The interaction with Consul is
in `svcmesh/migration/cutover/`.
"""
