import os

import pytest

from tests.support.networks import temporary_network


@pytest.fixture
def network():
    """Run the test in a network namespace that has only loopback."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    with temporary_network():
        yield
