"""Types and parsers for service, check, watch and configuration entry definitions."""
