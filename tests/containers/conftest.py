import os
import tempfile
from pathlib import Path

import pytest

from tests.containers.engine import Engine
from tests.containers.sandbox import Sandbox


@pytest.fixture(scope="session")
def sandbox():
    if "SANDBOX_SHARED" not in os.environ:
        pytest.skip(os.environ.get("SANDBOX_PROBLEM") or "run these with `make test-containers`")
    return Sandbox()


@pytest.fixture(scope="session")
def engine(sandbox):
    engine = Engine(sandbox)
    try:
        engine.start()
        engine.build_web()
        yield engine
    finally:
        engine.stop()


@pytest.fixture(scope="session")
def image(engine):
    engine.build_svcmesh()


@pytest.fixture
def docker(engine):
    """The engine, whose containers are removed after the test."""
    yield engine
    engine.remove_containers()


@pytest.fixture
def live_restore(docker):
    docker.stop()
    docker.start("--live-restore")
    yield
    docker.remove_containers()  # Otherwise, the next start would wait to stop them.
    docker.stop()
    docker.start()


@pytest.fixture
def volume(sandbox):
    """A directory that containers can mount. Root owns it, with mode 700."""
    return Path(tempfile.mkdtemp(dir=sandbox.shared))
