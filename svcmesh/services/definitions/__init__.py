"""What a service, a check and a registration are, and how they are read."""
