"""Storage in the data directory: atomic file replacement, a journal and group commit."""
