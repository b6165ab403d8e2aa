"""The service catalog: its records, their replication to every agent, and the indexed view.

Only a node's own agent writes that node's records ("own records"), so they need neither a clock nor
consensus. Any agent can write prepared queries and the records of external nodes, which have no
agent ("external records"); the last write wins. A node failure causes no write: each agent derives
node health from its gossip member table.
"""
