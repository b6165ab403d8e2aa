"""Detection of secret IDs that are unsafe to replicate as hashes, and validation of updates."""

import pytest

from svcmesh.acl.token_sync import TokenUpdate, is_random
from svcmesh.errors import DecodeError


@pytest.mark.parametrize(
    ("secret", "expected"),
    [
        ("12349a52-1b0e-4d68-a4f7-c2e95b8d1036", True),
        ("7f3c9a52-1b0e-4d68-a4f7-c2e95b8d1234", True),
        ("12349a52-1b0e-4d68-a4f7-c2e95b8d1234", False),
        ("7f3c9a42-7f3c-4a92-a4f7-c2f93a473c92", True),
        ("7f3c9a43-7f3c-4a93-a4f7-c3f93a473c9f", False),
    ],
)
def test_secret_is_guessable_if_both_ends_look_typed_or_it_has_few_digits(secret, expected) -> None:
    assert is_random(secret) is expected


@pytest.mark.parametrize("bad_index", [-1, 1])
def test_update_in_which_any_token_lacks_its_rules_is_rejected(bad_index: int) -> None:
    tokens = [(b"a", "a", 0, 0), (b"b", "b", bad_index, 0)]
    with pytest.raises(DecodeError):
        TokenUpdate.unpack_untrusted(TokenUpdate((1, 1), True, [b""], tokens, []).pack())
