pytest_plugins = ["svcmesh.testing.fixtures"]
