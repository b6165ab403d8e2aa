"""Containers that register themselves: what Docker or Podman runs on this host, as services.

Labels and variables are those of Registrator, which images and compose files out there have.
Loaded only when `docker.socket` is set.
"""
