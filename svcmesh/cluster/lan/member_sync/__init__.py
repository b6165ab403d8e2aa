"""Anti-entropy for the member list: repairs missed joins, failures and removals with a server.

| Request | Response | The sync ends here if |
| --- | --- | --- |
| `Compare`: the list's hash | `Hashes` of its buckets | the lists are equal |
| `Fetch`: the hosts in the differing buckets | `Fetched` reports | the server lacks nothing |
| `Offer`: reports for the server | `Accepted` | |

`sync.py` runs both sides, and `channel.py` carries the messages. `gossip/serf/reconciliation.py`
decides what a report changes.
"""
