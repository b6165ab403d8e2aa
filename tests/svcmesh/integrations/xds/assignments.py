"""Builds the endpoint resources that tests expect."""

from svcmesh.integrations.xds.messages import assignment_of


def assignment(name, where, endpoints):
    """Encode a `ClusterLoadAssignment` with one encoded locality and its endpoints."""
    return assignment_of(name, [(where, endpoints)])
