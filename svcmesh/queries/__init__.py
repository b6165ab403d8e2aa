"""Prepared queries: definitions, templates, instance selection and datacenter failover."""
