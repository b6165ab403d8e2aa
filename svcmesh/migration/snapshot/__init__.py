"""Snapshots of Consul's, read into a state of our own, and written for the way back.

`stream.py` takes the file apart, `kinds.py` says what is done with each type of record, and each
kind that has a place here has a module, which is loaded with its first record. `conversion.py` puts
together what they collect. `writing.py` has records as Consul's servers read them, also of what
their API answers (`api_records.py`). Nothing here waits: it belongs on a thread.
"""
