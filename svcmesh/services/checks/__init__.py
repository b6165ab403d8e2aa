"""Health check state, scheduling and publishing.

A service is published after its checks, because it would otherwise appear healthy for a moment. A
status change is published immediately. A change of output alone is published only about once per
`check_update_interval`, because a check that prints the time would keep the whole cluster busy.
"""
