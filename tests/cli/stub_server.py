"""An HTTP server for the stubs that CLI commands are tested against."""

import sys
from http.server import ThreadingHTTPServer


class StubServer(ThreadingHTTPServer):
    """Ignores clients that disconnect, such as commands that are killed during a request.

    By default the handler's thread prints a traceback. It can outlive its test, so the traceback
    would appear in the output that a later test compares.
    """

    def handle_error(self, request, client_address):
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)
