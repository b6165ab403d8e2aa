"""The write budget, which limits how often an agent broadcasts its writes. No I/O.

A write takes effect locally, and reaches the servers, whatever the budget. Only its broadcast
waits, and meanwhile later writes of the same record replace it.

| Module | Job |
| --- | --- |
| `limits.py` | Decides whether a writer has used up its broadcasts or bytes |
| `pacing.py` | Sends one log's writes within those limits |
| `repeats.py` | Tells a loop from a host that has many different changes |
| `busiest.py` | Reports a lasting loop, and what it writes most |
| `delayed_logs.py` | On every agent, tracks the writers that report delayed broadcasts |
"""
