"""Reads the downtime in an agent's history."""


def downtime(node, since="24h"):
    found = node.get(f"agent/history?since={since}")["Difference"]["Out"]
    return [(one["Name"], round(one["Seconds"]), one["IsOut"]) for one in found]
