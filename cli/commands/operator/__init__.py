"""`svcmesh operator` and its subcommands."""
