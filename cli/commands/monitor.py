"""`svcmesh monitor`."""

import signal
import sys
from typing import Final

from ..arguments import IGNORED
from ..client import CLIENT, Client
from ..errors import ApiError, CommandError
from ..flags import command, flag

CHUNK_BYTES: Final = 65_536
SILENCE_S_MAX: Final = 365.0 * 86_400
"""Read timeout, effectively unlimited. An agent that exits closes the connection."""


@command(arguments=IGNORED)
def monitor(
    client: Client = CLIENT,
    log_level: str = flag("Minimum log level: trace, debug, info, warn or err.", default="info"),
    log_json: bool = flag("Print each line as a JSON object."),
) -> None:
    """Stream the logs of a running agent until interrupted.

    The log level can differ from the agent's own, and does not affect the agent's log.
    """
    query = [("loglevel", log_level)]
    if log_json:
        query.append(("logjson", "true"))
    has_started = False
    try:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        with client.stream("/v1/agent/monitor", query, timeout_s=SILENCE_S_MAX) as stream:
            has_started = True
            try:
                while chunk := stream.read(CHUNK_BYTES):
                    sys.stdout.buffer.write(chunk)
                    sys.stdout.flush()
            finally:
                stream.abort()
    except KeyboardInterrupt:
        return
    except ApiError as error:
        # An agent that exits closes the connection in the middle of the response.
        if not has_started:
            raise CommandError(f"Error starting monitor: {error}") from None
    raise CommandError(
        "\nRemote side ended the monitor! This usually means that the\n"
        "remote side has exited or crashed, or no longer accepts the ACL token."
    )
