"""A rehearsal of the manual's procedures, and of failures, under systemd, Prometheus and HAProxy.

Each procedure has its own tests elsewhere. This one finds those that cancel each other's promises.
"""
