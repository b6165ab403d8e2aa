"""Long-running fault tests that are programs of their own, for `make nightly` and by hand."""
