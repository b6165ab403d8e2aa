"""`svcmesh acl set-agent-token`."""

from typing import Final

from cli.client import CLIENT, Client, failing
from cli.errors import CommandError
from cli.flags import check_arguments, command
from cli.output import say

KINDS: Final = {
    "default": "default",
    "agent": "agent",
    "master": "agent_master",
    "replication": "replication",
}
"""With the names that the API has for them."""


@command(arguments="TYPE TOKEN")
def set_agent_token(args: tuple[str, ...], client: Client = CLIENT) -> None:
    """Give the agent that is asked one of its own tokens, until it ends.

    TYPE is `default` (for requests without a token, and DNS), `agent` (for what the agent does by
    itself) or `master` (reads and writes this agent only, also while no server can be asked). An
    empty TOKEN takes it away. With acl.enable_token_persistence it outlives a restart.
    """
    if not args:
        raise CommandError("Error! Missing TYPE and TOKEN arguments")
    if args[0] not in KINDS:
        raise CommandError("Unknown token type")
    if len(args) == 1:
        raise CommandError("Error! Missing TOKEN argument")
    check_arguments(args, most=2)
    kind, secret = args
    with failing(f'Failed to set ACL token "{kind}"'):
        client.send("PUT", f"/v1/agent/token/{KINDS[kind]}", body={"Token": secret})
    say(f'ACL token "{kind}" set successfully')
