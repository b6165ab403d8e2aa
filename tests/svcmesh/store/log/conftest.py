from tests.svcmesh.lib.disk.conftest import without_real_syncs

__all__ = ["without_real_syncs"]
