# Lets Prometheus scrape a server from `svcmesh init`. Copy this file to /etc/svcmesh.d, and restart the agent.

addresses { https = "0.0.0.0" }
ports { https = 8501 }
tls { https { verify_incoming = false } }
