"""What has changed since yesterday: the log of changes, kept on disk for a week.

The log itself is the catalog's (`catalog/view/change_log.py`). `log_file.py` is its file, `recorder.py`
keeps that up to date and finds out what happened while the agent was away, `inventory.py` counts what
there is, `difference.py` compares then with now, and `grouping.py` tells what happened in between.
When keys were changed is known to servers (`store/state/key_audit.py`).
"""
