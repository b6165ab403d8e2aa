"""Code that runs only in the bundle: svcmesh with its own Python, as `make dist` builds it.

The single file, the archive, the Debian package and the container image all contain the bundle.
`packaging/bundle/` has its build scripts and the shell scripts that start its interpreter.
"""
