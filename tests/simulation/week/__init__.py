"""An ordinary week: random schedules of planned work, none of which may look like a failure.

A schedule is a line such as `week default s1 c1 c2; canary; wait 5; reboot; canary; check`.

    schedules     Builds random schedules, and runs them
    deployments   The events that change a service
    operations    The events that change hosts, agents and security
    site          Starts and stops applications and agents, and records their expected state
    traffic       Clients that look up services in the background
    monitoring    Scrapes the servers, and applies the shipped alerting rules
    aftermath     The invariants that are checked at the end

Every event follows the manual, and every exemption from an invariant cites it.
"""
