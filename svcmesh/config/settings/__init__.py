"""Declarations of all agent settings, with key, type, default, range, flag and description.

To add a setting, declare a field with `setting` (see `config/setting.py`). The file and flag
parsers, `svcmesh agent -help` and `docs/reference/configuration.md` are derived from the
declarations. Keys, types and defaults match Consul's unless the description says otherwise. Derived
values are computed in `config/resolving.py`.

`agent` defines the top-level `AgentConfig`. The other modules define its nested groups.
"""
