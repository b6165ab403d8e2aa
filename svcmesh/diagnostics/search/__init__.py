"""Finding things by whatever somebody has of them: an address, a port, a tag, a part of a key.

`lib/search_terms.py` reads what is looked for, `lib/ranking.py` keeps the best of what is found, and `catalog.py`
goes through what each agent knows. What only servers have is found by `store/forwarding/search.py`
in the same way. A name counts more than an address, and that more than a tag or an output.
"""
