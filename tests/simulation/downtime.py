"""Compares the ongoing downtime in an agent's history with that agent's DNS answers."""


def disagreements(node, services):
    """Return how the two differ for `services`, which must have no routing policy.

    An instance that DNS omits outside maintenance must be down, by itself or with its host. A
    service that is down must have such an instance, or no answer at all.
    """
    history = node.get("agent/history?about=health&limit=1")
    down = {one["Name"] for one in history["Difference"]["Out"] if one["IsOut"]}
    found = []
    for service in services:
        ports = node.dns(f"{service}.service").values
        entries = node.get(f"health/service/{service}")
        hosts = {
            one["Node"]["Node"]
            for one in entries
            if one["Service"]["Port"] not in ports and not _is_in_maintenance(one)
        }
        if service not in down and hosts - down:
            found.append(f"DNS on {node} omits {service} on {hosts - down}, without a downtime")
        if service in down and ports and not hosts:
            found.append(f"{service} has an ongoing downtime on {node}, but DNS omits nothing")
    return found


def _is_in_maintenance(entry):
    return any("_maintenance" in check["CheckID"] for check in entry["Checks"])
