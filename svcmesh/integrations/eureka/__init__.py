"""Eureka's REST protocol, for Spring Cloud, Steeltoe and other Eureka clients.

Every agent has the full catalog, so any agent can act as the cluster's Eureka server. A Eureka
instance becomes a service on the agent that it registers with, and other services appear as Eureka
instances. Loaded only when `ports.eureka` is set.
"""
