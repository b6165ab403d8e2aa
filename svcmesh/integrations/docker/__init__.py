"""Registers this host's Docker or Podman containers as services.

It uses Registrator's labels and environment variables, which existing images and Compose files
already have. Loaded only when `docker.socket` is set.
"""
