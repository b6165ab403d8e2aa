"""Eureka's REST protocol: Spring Cloud, Steeltoe and others register here and find everything.

Any agent is a Eureka server for the whole cluster, since gossip has all of them know the same. An
instance is a service of the agent that was asked; services that came in other ways are instances.
Loaded only when `ports.eureka` is set.
"""
