"""Network building blocks: the HTTP server, agent-to-agent RPC and TLS.

These modules take their own settings and know nothing about the agent's configuration.
"""
