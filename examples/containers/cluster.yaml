# Three servers for development, without ACLs or encryption. The web UI is at http://127.0.0.1:8500/ui/.
x-server: &server
  image: svcmesh
  command: agent -server -bootstrap-expect=3 -ui -client=0.0.0.0 -retry-join=s1 -retry-join=s2 -retry-join=s3
  environment:
    CONSUL_BIND_INTERFACE: eth0
  healthcheck:
    test: curl -fs http://127.0.0.1:8500/v1/status/leader | grep -q 8300
    interval: 5s
    start_period: 2m

services:
  s1:
    <<: *server
    hostname: s1
    volumes: ["s1:/consul/data"]
    ports: ["127.0.0.1:8500:8500", "127.0.0.1:8600:8600/udp"]
  s2:
    <<: *server
    hostname: s2
    volumes: ["s2:/consul/data"]
  s3:
    <<: *server
    hostname: s3
    volumes: ["s3:/consul/data"]

volumes: {s1: {}, s2: {}, s3: {}}
