"""Measure the memory that agents retain for each service that was registered and deregistered.

    python -m bench.catalog.deleted_services --services 12000 --unique-names

One client agent registers and deregisters services with unique IDs and one TTL check each. The
script reports the growth in resident memory per service: of that agent, of another client agent,
and of the server. A warm-up of the same length first fills the caches and the change history, which
are limited in size. It takes about three minutes.
"""

import argparse
import json
import time

from bench.lib.agents import Agent, Program, running, wait_for_each_other

LIFETIME_S = 0.004
"""Long enough for a registration to be broadcast before its deregistration replaces it."""
SETTLE_S = 15.0
"""Long enough for every agent to write its change history to disk."""


def churn(owner: Agent, numbers: range, *, has_unique_names: bool) -> None:
    for number in numbers:
        service_id = f"job-{number}"
        name = service_id if has_unique_names else "job"
        owner.register(name, ID=service_id, Check={"TTL": "1h", "Status": "passing"})
        time.sleep(LIFETIME_S)
        owner.http(f"/v1/agent/service/deregister/{service_id}", "PUT")
    time.sleep(SETTLE_S)


def measure(program: Program, count: int, *, has_unique_names: bool) -> dict[str, int]:
    """Return the bytes retained per deleted service, by the agent's role."""
    with running(program.servers + 2, program) as agents:
        wait_for_each_other(agents)
        roles = {"server": agents[0], "other_client": agents[-2], "owner": agents[-1]}
        churn(roles["owner"], range(count), has_unique_names=has_unique_names)
        before_mb = {role: agent.rss_mb() for role, agent in roles.items()}
        churn(roles["owner"], range(count, 2 * count), has_unique_names=has_unique_names)
        return {
            role: round((agent.rss_mb() - before_mb[role]) * 2**20 / count)
            for role, agent in roles.items()
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    Program.add_options(parser)
    parser.add_argument("--services", type=int, default=12_000, help="services to measure")
    parser.add_argument("--unique-names", action="store_true", help="give each its own name")
    options = parser.parse_args()
    program = Program(options.bin, options.servers, options.domain)
    retained = measure(program, options.services, has_unique_names=options.unique_names)
    print(json.dumps({"bytes_per_deleted_service": retained}, indent=1))


if __name__ == "__main__":
    main()
