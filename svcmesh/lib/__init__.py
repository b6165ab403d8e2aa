"""General-purpose code that knows nothing about service discovery."""
