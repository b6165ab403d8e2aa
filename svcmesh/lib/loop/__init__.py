"""Event loop utilities: background tasks, watches, timers, threads and time slicing.

An agent is one process with one event loop. If the loop stalls, other members declare the agent
dead. Long computations therefore run in time slices, and blocking calls run in threads.
"""
