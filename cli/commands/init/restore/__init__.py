"""`svcmesh init -restore`: creates the first server of a datacenter that has lost all its servers.

`backup.py` checks the input files before anything is written, and `records.py` compares the journal
with the snapshot. `loading.py` fills the data directory, and `report.py` tells the operator how to
connect the other hosts.
"""
