"""Creates a new datacenter's ACL records through the temporary agent. Each step is repeatable."""

import re
from collections.abc import Callable
from typing import Final

from svcmesh.acl.join_tokens import JoinRole, agent_accessor
from svcmesh.acl.records import ANONYMOUS

from ...client import Client, ForbiddenError, NotFoundError
from ...errors import ApiError
from .host import State
from .progress import NotYetError, keep_trying
from .temporary_agent import TemporaryAgent

DISCOVERY_POLICY: Final = {
    "Name": "discovery",
    "Description": "Lets DNS and other requests without a token find services",
    "Rules": 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n',
}
_STATUS_ERROR: Final = re.compile(r"^Unexpected response code: \d+ \((.+)\)", re.DOTALL)


def bootstrap(agent: TemporaryAgent, state: State, *, is_primary: bool) -> dict[JoinRole, str]:
    """Make the datacenter ready for its agents. Return a join token for servers and for clients.

    Raises:
        CommandError: The agent exited, or a step did not succeed in time.
    """
    advice = "Try again."
    if not is_primary:
        advice = "Open ports 8300 and 8302 between the datacenters' servers, and try again."

    def step[T](what: str, action: Callable[[Client], T], token: str = state.acl_secret) -> T:
        return run_step(agent, what, action, token=token, advice=advice)

    step("the new server", require_leader, token="")
    if is_primary:
        step("the ACL system", lambda client: bootstrap_acls(agent, client, state.acl_secret))
        step("the anonymous token", _allow_discovery)
    else:
        step("ACL replication", lambda client: client.get("/v1/acl/token/self"))
        # Clients get no certificates before the primary has signed this datacenter's CA.
        step("the intermediate CA", lambda client: client.get("/v1/connect/ca/roots"))
    step("the agent token", lambda client: create_agent_token(client, state))

    def create_join_tokens(client: Client) -> dict[JoinRole, str]:
        # Tokens from an interrupted run were never printed.
        for old in client.get("/v1/acl/join-tokens"):
            client.send("DELETE", f"/v1/acl/join-token/{old['ID']}")
        return {
            role: client.send(
                "PUT", "/v1/acl/join-token", body={"Role": role, "Description": "svcmesh init"}
            )["Token"]
            for role in (JoinRole.SERVER, JoinRole.CLIENT)
        }

    return step("the join tokens", create_join_tokens)


def run_step[T](
    agent: TemporaryAgent, what: str, action: Callable[[Client], T], *, token: str, advice: str
) -> T:
    """Repeat `action` until the agent accepts it. `what` and `advice` are as in `keep_trying`."""

    def attempt() -> T:
        client = agent.client(token)
        try:
            return action(client)
        except ApiError as error:
            # The status code would make an ordinary wait look like a failure.
            raise NotYetError(_STATUS_ERROR.sub(r"\1", str(error))) from None

    return keep_trying(attempt, what=what, advice=advice)


def require_leader(client: Client) -> None:
    try:
        leader = client.get("/v1/status/leader")
    except ApiError:
        raise NotYetError("it is starting") from None
    if not leader:
        raise NotYetError("it is not the leader yet")


def bootstrap_acls(agent: TemporaryAgent, client: Client, secret: str) -> None:
    try:
        client.get("/v1/acl/token/self")
    except ForbiddenError:
        agent.client().send("PUT", "/v1/acl/bootstrap", body={"BootstrapSecret": secret})


def _allow_discovery(client: Client) -> None:
    name = DISCOVERY_POLICY["Name"]
    if all(policy["Name"] != name for policy in client.get("/v1/acl/policies")):
        client.send("PUT", "/v1/acl/policy", body=DISCOVERY_POLICY)
    body = {"Description": "Anonymous Token", "Policies": [{"Name": name}]}
    client.send("PUT", f"/v1/acl/token/{ANONYMOUS}", body=body)


def create_agent_token(client: Client, state: State) -> None:
    node, datacenter = state.identity.node, state.identity.datacenter
    accessor = agent_accessor(node, datacenter)
    try:
        if client.get(f"/v1/acl/token/{accessor}")["SecretID"] == state.agent_secret:
            return
        # An interrupted run left a token for this node name, with a different secret.
        client.send("DELETE", f"/v1/acl/token/{accessor}")
    except NotFoundError:
        pass
    body = {
        "AccessorID": accessor,
        "SecretID": state.agent_secret,
        "Description": f"Agent token of {node}",
        "NodeIdentities": [{"NodeName": node, "Datacenter": datacenter}],
        "Local": True,
    }
    client.send("PUT", "/v1/acl/token", body=body)
