"""Problem detectors, one module per subject. See the parent package for how to add one."""
