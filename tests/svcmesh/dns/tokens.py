"""A fake ACL resolver."""

from types import SimpleNamespace

from svcmesh.acl.resolver import UnknownTokenError


class Tokens(dict):
    """An ACL resolver with an authorizer for each secret ID."""

    async def find(self, secret):
        if secret not in self:
            raise UnknownTokenError
        return SimpleNamespace(authorizer=self[secret])

    find_for_lookup = find

    async def hide_from_token(self, *_):
        pass
