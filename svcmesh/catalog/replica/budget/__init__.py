"""The write budget, which limits what one agent's writes cost all other agents. No I/O.

A write takes effect locally, and reaches the servers, whatever the budget. Only its broadcast
waits, and meanwhile later writes of the same record replace it.

| Module | Job |
| --- | --- |
| `limits.py` | Decides whether a writer has used up its broadcasts or bytes |
| `pacing.py` | Sends one log's writes within those limits |
| `urgent.py` | Chooses the changes that overtake a backlog |
| `early_checks.py` | Keeps an external instance in a backlog from arriving before its checks |
| `busiest.py` | Finds what a writer that stays at its budget writes most |
| `delayed_logs.py` | On every agent, tracks the writers that report delayed broadcasts |
"""
