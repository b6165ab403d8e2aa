"""Orders catalog writes and reads by exchanging records with the servers.

| Request | Exchanges with | Afterwards |
| --- | --- | --- |
| A write of external records | Every live server | The servers have the write |
| A write of an agent's node, or a session | The leader | The leader has the node's records |
| A `?consistent` read, or a lock | The leader | The agent has the leader's records |
| The election of a leader | Every live server | The leader has the servers' records |

Before an agent fetches records, it repairs any difference between the two member lists.
A write is already in effect, so an exchange needs no quorum and never fails its request.
`waiting.py` chooses the servers, `link.py` runs the exchanges with one, and `endpoint.py` responds.
"""
