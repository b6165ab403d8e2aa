"""What the LAN and WAN pools share: joining, keys, tags and the state that is saved.

Start with `pool.py`, and then read `joining.py`.
"""
