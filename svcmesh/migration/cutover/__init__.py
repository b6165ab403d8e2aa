"""The store moves between Consul and us: what the leader of our servers does for `migrate store`.

To us (`to_svcmesh.py`):

1. `preflight.py`: what has to be there before. `survey.py` asks every agent whether it is ready.
2. `copying.py`: everything is copied while all goes on, and then what has changed since, again and
   again, until little is left. `keys.py` finds out which keys that are, `non_kv_records.py` the rest.
3. `store/cutover/` has all guests let requests wait; `hosts.py` has Consul's servers end.
4. The last changes are read, and our store counts. `rollback_records.py` keeps what has no place in it.

And back (`rollback.py`): `export.py` makes a state of Consul's of everything, and `rollback_transfer.py`
brings it to the hosts of its servers, which start with it.

`coordinator.py` runs either, `request.py` has what both work with, and `rpc.py` brings the order to the
leader from any agent. `endpoints.py` is the HTTP API for both.
"""
