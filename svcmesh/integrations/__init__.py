"""Optional interfaces to other software: Docker, Eureka, templates and xDS."""
