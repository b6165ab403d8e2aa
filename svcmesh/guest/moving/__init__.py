"""The store moves between Consul and us: what the leader of our servers does for `migrate store`.

To us (`there.py`):

1. `missing.py`: what has to be there before. `survey.py` asks every agent whether it is ready.
2. `copying.py`: everything is copied while all goes on, and then what has changed since, again and
   again, until little is left. `keys.py` finds out which keys that are, `others.py` the rest.
3. `store/migration/` has all guests let requests wait; `hosts.py` has Consul's servers end.
4. The last changes are read, and our store counts. `leftovers.py` keeps what has no place in it.

And back (`back.py`): `composing.py` makes a state of Consul's of everything, and `offering.py`
brings it to the hosts of its servers, which start with it.

`mover.py` runs either, `order.py` has what both work with, and `calls.py` brings the order to the
leader from any agent. `endpoints.py` is the HTTP API for both.
"""
