"""The ACL API of a leader that has a management token, and whose wall clock stands still."""

from dataclasses import replace

from svcmesh.acl.records import GLOBAL_MANAGEMENT, Token, encode_record
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import AclSet
from tests.svcmesh.api.client import Answer
from tests.svcmesh.api.direct import DirectApi
from tests.svcmesh.api.fakes import config
from tests.svcmesh.api.secured import ROOT, agent_with_acls, signed

ROOT_ACCESSOR = "c0000000-0000-4000-8000-00000000cccc"
FROM_PRIMARY = "the primary datacenter's response"
SECONDARY = replace(config(hcl=["acl { enabled = true }"]), primary_datacenter="dc0")


class Leader:
    def __init__(self) -> None:
        self.agent = agent_with_acls()
        self.api = DirectApi(self.agent)
        self.now_utc = 1_800_000_000
        root = Token(ROOT_ACCESSOR, ROOT, policies=(GLOBAL_MANAGEMENT,))
        self.agent.store.state.apply(1, encode_command(AclSet(encode_record(root), 0), wall_ms=1))

    async def call(self, method: str, path: str, body: object = None, token: str = ROOT) -> Answer:
        return await self.api.call(method, f"/v1/acl/{path}", body, token=token)

    async def get(self, path: str):
        return _json(await self.call("GET", path))

    async def put(self, path: str, **fields: object):
        return _json(await self.call("PUT", path, fields))

    async def error(self, path: str, **fields: object) -> str:
        """Send a write that must fail and change nothing, and return the error text."""
        index = self.agent.store.state.index
        answer = await self.call("PUT", path, fields)
        assert answer.status >= 400
        assert self.agent.store.state.index == index
        return answer.text

    async def bind(self, kind: str, name: str, method: str = "people", **fields: object):
        rule = {"AuthMethod": method, "BindType": kind, "BindName": name}
        return await self.put("binding-rule", **rule, **fields)

    async def login(self, method: str = "people", **claims: object) -> Answer:
        body = {"AuthMethod": method, "BearerToken": signed(**claims)}
        return await self.call("POST", "login", body, token="")

    def become_secondary(self) -> None:
        async def respond(*_: object) -> object:
            return [200, {}, FROM_PRIMARY.encode(), ""]

        self.agent.config, self.agent.remote.others["dc0"] = SECONDARY, respond


def _json(answer: Answer):
    assert answer.status == 200, answer.text
    return answer.json
