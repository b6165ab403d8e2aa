"""Which services each data center has and how many healthy instances, told over the WAN. No I/O.

One server of each data center (the alive one with the lowest node id) publishes what its catalog
counts; every server of every data center keeps what all of them say. See `machine.py`.
"""
