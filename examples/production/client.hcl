# /etc/svcmesh.d/svcmesh.hcl for client agents, identical on every host. The defaults of all other
# settings suit most clusters; see docs/reference/configuration.md.

datacenter = "dc1"
data_dir   = "/var/lib/svcmesh"

# The address that other agents connect to. With several private networks, use {{ GetInterfaceIP "eth1" }}
bind_addr = "{{ GetPrivateIP }}"

# The servers' IP addresses or host names.
retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]

# Keep this host's services in DNS while the agent restarts, also without systemd or D-Bus. Run
# `svcmesh leave` before you shut a host down permanently.
leave_on_terminate = false

# The gossip encryption key. It must match the servers' key.
encrypt = "PASTE THE KEY HERE"

# Encrypt RPC traffic and verify the servers' certificates (docs/operate/tls.md).
ca_file                = "/etc/svcmesh.d/tls/consul-agent-ca.pem"
cert_file              = "/etc/svcmesh.d/tls/agent.pem"
key_file               = "/etc/svcmesh.d/tls/agent-key.pem"
verify_outgoing        = true
verify_server_hostname = true

# Only local applications can reach the HTTP API (8500) and DNS (8600).
client_addr = "127.0.0.1"
ui_config {
  enabled = true # for remote access: ssh -L 8500:127.0.0.1:8500 HOST, then open http://127.0.0.1:8500/ui/
}
dns_config {
  enable_truncate = true # lets resolvers fetch all instances over TCP (docs/discovery/dns-forwarding.md)
}

# To use script checks, also relax the systemd sandbox: see
# /usr/share/svcmesh/script-checks.conf.
# enable_local_script_checks = true
