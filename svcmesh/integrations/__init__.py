"""Optional interfaces to other software: Docker, Eureka, Kubernetes, templates and xDS."""
