"""A fake connection for responses that need no task."""

from svcmesh.net.http.messages import Request, Response


class Client:
    """A fake connection that either accepts or declines direct responses."""

    def __init__(self, *, reads: bool = True) -> None:
        self.got: list[bytes] = []
        self._reads = reads
        self.request = Request("GET", "", {}, connection=self)

    def try_respond(self, request: Request, response: Response) -> bool:
        if self._reads:
            self.got.append(response.body)
        return self._reads

    def request_body(self) -> None:
        raise AssertionError

    abort = request_body
