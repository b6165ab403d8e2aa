"""The logger that all modules of the client use. Its calls never raise an `Exception`."""

import logging
from contextlib import suppress
from typing import Any, Final


class _GuardedLogger(logging.LoggerAdapter[logging.Logger]):
    """Prints an exception from the application's log handlers and filters, instead of raising it.

    The client logs from the tasks that send heartbeats and update pickers, and an exception would
    end those. A handler that works elsewhere can fail in them: Django, for example, refuses
    database queries in a thread that runs an event loop.
    """

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:  # noqa: ANN401 -- as in the base class
        try:
            # With `stacklevel`, the record names the caller's file and line instead of these.
            self.logger.log(level, msg, *args, stacklevel=2, **options)
        except Exception:
            # This prints the error and the lost message, unless `logging.raiseExceptions` is false.
            # It fails too if standard error is closed.
            with suppress(Exception):
                record = logging.LogRecord(self.name, level, "", 0, msg, args, None)
                logging.NullHandler().handleError(record)


logger: Final = _GuardedLogger(logging.getLogger("svcmesh.client"))
