"""An exception in the application's logging does not end the client's background work."""

import io
import logging
from pathlib import Path

import pytest

import svcmesh.client
from svcmesh.client import Registration
from svcmesh.client.logs import logger
from tests.support.patience import until
from tests.svcmesh.client.fakes import agent_and_client

LOGGER = logging.getLogger("svcmesh.client")


class RefusingHandler(logging.Handler):
    def emit(self, record):
        refuse()


def refuse(*_, **__):
    raise RuntimeError("no queries in this thread")


@pytest.fixture(params=["handler", "filter", "record factory"])
def broken_logging(request, monkeypatch):
    factory = logging.getLogRecordFactory()

    def broken_factory(name, *arguments, **options):
        return refuse() if name == LOGGER.name else factory(name, *arguments, **options)

    match request.param:
        case "handler":
            monkeypatch.setattr(LOGGER, "handlers", [RefusingHandler()])
        case "filter":
            monkeypatch.setattr(LOGGER, "filters", [refuse])
        case "record factory":
            logging.setLogRecordFactory(broken_factory)
    yield
    logging.setLogRecordFactory(factory)


async def test_registration_and_watch_outlive_an_agent_restart(broken_logging, capsys):
    web = Registration("web", port=80, ttl_s=1)
    async with (
        agent_and_client() as (agent, client),
        client.register(web) as registration,
        client.picker("web") as picker,
    ):
        await agent.stop()
        agent.forget()
        await until(lambda: registration.failure is not None)
        await agent.start()
        await until(lambda: "web-80" in agent.services)
        agent.put("web-81", port=81)
        await until(lambda: len(picker.instances) == 2)
    assert "error watching %s: %s" in capsys.readouterr().err


def test_error_and_lost_message_are_printed(broken_logging, capsys):
    logger.warning("cannot deregister service %s", "web")
    printed = capsys.readouterr().err
    assert "RuntimeError: no queries in this thread" in printed
    assert "Message: 'cannot deregister service %s'\nArguments: ('web',)" in printed


def test_nothing_is_printed_if_logging_ignores_its_errors(broken_logging, monkeypatch, capsys):
    monkeypatch.setattr(logging, "raiseExceptions", False)
    logger.warning("lost")
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize("is_closed", [False, True])
def test_log_call_returns_without_a_usable_standard_error(broken_logging, monkeypatch, is_closed):
    closed = io.StringIO()
    closed.close()
    monkeypatch.setattr("sys.stderr", closed if is_closed else None)
    assert logger.warning("lost") is None


def test_ctrl_c_in_a_handler_is_not_swallowed(monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    monkeypatch.setattr(LOGGER, "filters", [interrupt])
    with pytest.raises(KeyboardInterrupt):
        logger.warning("interrupted")


def test_record_names_the_clients_logger_and_the_calling_function(caplog):
    logger.warning("service %s", "web")
    logger.log(logging.ERROR, "service %s", "db")
    found = [(one.name, one.pathname, one.getMessage()) for one in caplog.records]
    assert found == [("svcmesh.client", __file__, f"service {name}") for name in ("web", "db")]


def test_no_other_module_of_the_client_creates_a_logger():
    sources = Path(svcmesh.client.__file__).parent.glob("*.py")
    assert [path.name for path in sources if "getLogger" in path.read_text()] == ["logs.py"]
