"""Development agents can join each other, but not a real cluster."""

from contextlib import suppress
from urllib.error import HTTPError

import pytest

from tests.interop.processes import Svcmesh, running, wait_until

pytestmark = pytest.mark.interop


def test_dev_agents_merge_with_each_other_but_a_real_server_refuses_them(tmp_path):
    first, second = (Svcmesh(f"d{n}", f"127.0.0.{n}", tmp_path, "-dev") for n in (2, 3))
    server = Svcmesh("s1", "127.0.0.4", tmp_path, "-server", "-bootstrap-expect=1")
    with running(first, second, server):
        for agent in first, second, server:
            wait_until(
                lambda one=agent: "belongs to Raft cluster" in one.output(), what=agent.output
            )
        second.register(Name="web", Port=80)

        first.http(f"/v1/agent/join/{second.address}", method="PUT")
        wait_until(lambda: first.http("/v1/health/service/web?passing"), what=first.output)

        with pytest.raises(HTTPError):
            server.http(f"/v1/agent/join/{first.address}", method="PUT")
        with suppress(HTTPError):
            first.http(f"/v1/agent/join/{server.address}", method="PUT")
        assert list(server.statuses()) == ["s1"]
