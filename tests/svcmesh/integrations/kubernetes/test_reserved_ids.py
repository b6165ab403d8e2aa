"""A local registration cannot replace, and then delete, the records of a pod."""

from random import Random

import pytest

from svcmesh.errors import ConfigError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.services.local import LocalSettings
from tests.support.builders import new_local_state
from tests.svcmesh.services.world import Published, service, ttl

POD = "k8s:east:shop:web:web-0"


async def test_service_or_check_with_the_id_of_a_pod_is_rejected() -> None:
    published, settings = Published(), LocalSettings("n1", reserved_id_prefix="k8s:")
    local = new_local_state(GroupCommitter(DataDir(None)), published, settings, rng=Random(1))
    for definition in (service(POD, 80), service("own", 80, ttl(POD, "own"))):
        with pytest.raises(ConfigError, match='"k8s:" is reserved'):
            await local.register_service(definition)
    with pytest.raises(ConfigError, match='"k8s:" is reserved'):
        await local.register_check(ttl(POD))
    await local.register_service(service("k8s", 80))
    assert (published.ports, published.statuses) == ({"k8s": 80}, {})
    await local.close()
