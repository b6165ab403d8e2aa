"""A server reports the tokens whose secret IDs can be guessed."""

from svcmesh.acl.records import ANONYMOUS, Token, encode_record
from svcmesh.store.state.commands import AclSet
from tests.svcmesh.store.forwarding.test_tokens import Restarted, command


def test_token_is_guessable_only_if_its_secret_id_does_not_look_random() -> None:
    server = Restarted()
    for token in (Token("chosen", "root"), Token("random", "7f3c9a52-1b0e-4d68-a4f7-c2e95b8d1036")):
        created = command(AclSet(encode_record(token), 0))
        assert server.state.apply(server.state.index + 1, created)[0] == "ok"
    assert {"chosen", "random", ANONYMOUS} & {*server.tokens().guessable()} == {"chosen"}
