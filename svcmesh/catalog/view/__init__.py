"""The read side of the catalog: indexes, health and watches. No I/O."""
