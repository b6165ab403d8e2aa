"""The `svcmesh` command line. The commands are in `commands/`, and what they share is here.

Commands import only what they need, so that a simple one runs in under a quarter of a second.

This directory is installed as `svcmesh_cli`, because many projects have their own module `cli`. Its
modules import each other with relative imports, so that the type checker and the tests can use it
under the directory's name.
"""
