"""Measure real agents after nftables has cut the clients off from each other. Needs root.

Every client runs an instance of `web`, and a wrong answer lacks one. Delays last until every client
has the change. That of a power-off means little if healthy hosts are omitted too.

    python -m bench.membership.firewall_agents
    python -m bench.membership.firewall_agents --bin consul --action reject
"""

import argparse
import time
from dataclasses import replace

from bench.lib.agents import Agent, Program, Times, running, until, wait_for, wait_for_each_other
from bench.lib.namespace import CLIENT_GROUP, enter_namespace, separated, silenced
from bench.membership.silent_hosts import NAME, settle

SERVERS = 3
LIMIT_S = 20.0


def worst(times: Times) -> str:
    known = [time_s for time_s in times.values() if time_s is not None]
    return f"{max(known):.2f} s" if len(known) == len(times) else f"over {LIMIT_S:.0f} s"


def measure(servers: list[Agent], clients: list[Agent], duration_s: float) -> None:
    began_at, cpu_s = time.monotonic(), sum(map(Agent.cpu_s, servers))
    is_wrong: list[bool] = []
    while time.monotonic() < began_at + duration_s:
        is_wrong += [len(client.addresses(NAME)) < len(clients) for client in clients]
        time.sleep(0.5)
    load = (sum(map(Agent.cpu_s, servers)) - cpu_s) / SERVERS / (time.monotonic() - began_at)
    print(f"wrong answers: {sum(is_wrong)} of {len(is_wrong)}; each server: {load:.1%} of a core")

    host, *others = clients
    began_at = time.monotonic()
    host.register("job")
    times = until(lambda one: one.answers("job.service.consul") > 0, others, began_at, LIMIT_S)
    print("registration:", worst(times))

    def omits_host(agent: Agent) -> bool:
        return host.address not in (agent.addresses(NAME) or {host.address})

    with silenced([host.address]):
        host.kill()
        print("power-off:", worst(until(omits_host, others, time.monotonic(), LIMIT_S, 0.05)))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--agents", type=int, default=20)
    parser.add_argument("--action", choices=["drop", "reject"], default="drop")
    parser.add_argument("--seconds", type=float, default=30)
    options = parser.parse_args()
    enter_namespace()
    program = Program(options.bin, servers=SERVERS)
    client = replace(program, command=f"setpriv --regid={CLIENT_GROUP} --keep-groups {options.bin}")
    with running(SERVERS, program) as agents:
        for number in range(SERVERS, options.agents):
            agents.append(Agent(number, client, agents[0].log.parent))
            wait_for(Agent.answers_http, agents[-2])
        wait_for_each_other(agents)
        servers, clients = agents[:SERVERS], agents[SERVERS:]
        for agent in clients:
            agent.register("web")
        settle(clients, len(clients))
        with separated([agent.address for agent in clients], options.action):
            measure(servers, clients, options.seconds)


if __name__ == "__main__":
    main()
