"""Exceptions raised by CLI commands."""

from collections.abc import Iterable

from .host_advice import how_to_start_agent


class CommandError(Exception):
    """A command failed. `text` is printed to standard error, and `status` is the exit code."""

    def __init__(self, text: str, *, status: int = 1) -> None:
        super().__init__(text)
        self.text, self.status = text, status


class FlagError(CommandError):
    """The command line is invalid. The message is followed by the usage line."""


class ApiError(Exception):
    """An HTTP API request failed. The message follows the format of Consul's client."""

    advice = ""
    """What the user can do about the failure, if that is known."""


class NoResponseError(ApiError):
    """The connection failed or timed out after it was opened, so a write may have been applied."""


class NoAgentError(ApiError):
    """No process listens at the agent's address."""

    def __init__(self, text: str, address: str, *, is_local: bool) -> None:
        """`is_local` says that `address` is a loopback address or a Unix socket."""
        super().__init__(text)
        if address.endswith((":80", ":443")):
            self.advice = (
                f"No agent is listening at {address}. If -http-addr or CONSUL_HTTP_ADDR has no "
                "port, add it.\nAn agent's default HTTP port is 8500."
            )
        elif is_local:
            self.advice = (
                f"No agent is listening at {address}. Is the agent running?\n"
                f"{how_to_start_agent()}\n"
                "To use an agent at another address, pass -http-addr or set CONSUL_HTTP_ADDR."
            )
        else:
            self.advice = (
                f"No agent is listening at {address}. An agent's API listens only at its "
                "client_addr,\nby default 127.0.0.1, on port 8500. Run the command on that host, "
                "or check that its agent\nis running. Enable ACLs before you open the API to other "
                "hosts."
            )


def advice_for(error: BaseException | None) -> str:
    """Return an error suffix with the advice of an `ApiError` that led to `error`, or else ""."""
    seen = set[BaseException]()  # Awaiting a failed task twice can make the chain a cycle.
    while error is not None and error not in seen:
        if isinstance(error, ApiError) and error.advice:
            return f"\n\n{error.advice}"
        seen.add(error)
        error = error.__cause__ or error.__context__
    return ""


def did_you_mean(given: str, known: Iterable[str], *, dash: str = "") -> str:
    """Return an error suffix that suggests the closest known name, or "" if none is close."""
    # Lazy import: only needed after a typo.
    from difflib import get_close_matches

    names = list(known)
    # By spelling, the closest match for `set` would be its opposite, `get`.
    synonyms = [name for name in ("put", "write") if given == "set" and name in names]
    matches = synonyms or get_close_matches(given, names, n=1)
    return f". Did you mean {dash}{matches[0]}?" if matches else ""
