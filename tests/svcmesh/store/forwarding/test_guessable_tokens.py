"""A server reports the tokens whose secret IDs can be guessed."""

from tests.support.virtual import in_virtual_time
from tests.svcmesh.store.restarted import create, restarted


@in_virtual_time
async def test_token_is_guessable_only_if_its_secret_id_does_not_look_random() -> None:
    tokens = [create("root"), create("7f3c9a52-1b0e-4d68-a4f7-c2e95b8d1036")]
    async with restarted(snapshot=tokens) as server:
        assert server.source.guessable() == ["of-root"]
