"""The data directory: files replaced whole, a journal, and group commit. It knows no format."""
