"""Builds an authorizer from a policy."""

from svcmesh.acl.authorizer import AccessLevel, Authorizer
from svcmesh.acl.rules import parse_policy

DENY, READ, WRITE = AccessLevel.DENY, AccessLevel.READ, AccessLevel.WRITE


def authorizer_of(policy: str, default: AccessLevel = DENY) -> Authorizer:
    return Authorizer(parse_policy(policy).rules, default=default)
