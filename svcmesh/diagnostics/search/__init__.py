"""Free-text search by name, address, port, tag or part of a key.

`lib/search_terms.py` parses the query, `lib/ranking.py` keeps the best matches, and `catalog.py`
searches the agent's catalog. `store/forwarding/search.py` searches the data that only servers have.
A match in a name ranks above one in an address, which ranks above one in a tag or check output.
"""
