"""Tests with a real Docker engine and a real Kubernetes node. `make test-containers` runs them.

`install.sh` installs the programs, and `sandbox.sh` runs pytest where they cannot affect the
machine. Agents in containers are built from the last commit; the others run from the checkout.
"""
