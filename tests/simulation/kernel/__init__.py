"""A simulated operating system, on which many agents run in one real thread.

    scheduler    The simulated time, and the queue of everything that will happen
    network      Hosts, with their clocks and disks, and the links between them
    sockets      UDP and TCP
    processes    Processes, whose threads are greenlets
    locks        Locks, events and queues for those threads
    event_loop   The selector and the other parts on which asyncio runs
    patches      Puts all of this in the place of the standard library's functions

Computation takes no simulated time. The state is global and the patches cannot be undone, so each
simulation runs in a process of its own (`tests.simulation.isolation`).
"""
