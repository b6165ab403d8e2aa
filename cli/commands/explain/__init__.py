"""`svcmesh why` and `svcmesh resolve`, which explain health and DNS answers."""
