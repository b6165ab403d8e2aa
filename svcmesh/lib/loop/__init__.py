"""What everything on the event loop uses: tasks with an owner, watches by topic, short pauses.

An agent is one process with one event loop. Whoever stalls it has the other members take this one
for dead, so what can be large is done in slices, and what blocks on a thread.
"""
