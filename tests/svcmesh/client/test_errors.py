"""The client's exceptions survive the way from a worker process to its parent."""

import pickle

import pytest

import svcmesh.client
from svcmesh.client import ClientError, OutcomeUnknownError, RequestRefusedError, TransactionError

KINDS = {
    kind
    for kind in vars(svcmesh.client).values()
    if isinstance(kind, type) and issubclass(kind, ClientError)
}
ERRORS = [
    RequestRefusedError(403, "rpc error: Permission denied"),
    RequestRefusedError(503, ""),
    TransactionError([(0, 'key "a": stale; try again'), (12, "")]),
    TransactionError([]),
    OutcomeUnknownError(RequestRefusedError(500, "timeout")),
    *(kind("text") for kind in sorted(KINDS, key=str) if not issubclass(kind, RequestRefusedError)),
]


@pytest.mark.parametrize("error", ERRORS, ids=repr)
def test_error_is_rebuilt_from_its_args_and_by_pickle(error):
    for copy in type(error)(*error.args), pickle.loads(pickle.dumps(error)):
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_args_of_an_http_error_are_its_message():
    assert RequestRefusedError(403, "no").args == ("403: no",)
    assert TransactionError([(1, "no")]).args == ("409: operation 1: no",)
