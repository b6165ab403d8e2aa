# Envoy as a load balancer for the service `web`. It gets the instances from the agent on 127.0.0.2.
node: {id: front, cluster: any}
dynamic_resources:
  ads_config:
    api_type: GRPC
    transport_api_version: V3
    grpc_services:
    - envoy_grpc:
        cluster_name: agent
        # Reconnect to the agent within a second. Envoy's default backoff is up to 30 seconds.
        retry_policy: {retry_back_off: {base_interval: 0.2s, max_interval: 1s}}
static_resources:
  clusters:
  - name: web                     # the service name, as in DNS: `blue.web` selects instances with the tag `blue`
    type: EDS
    eds_cluster_config: {eds_config: {ads: {}, resource_api_version: V3}}
  - name: agent
    load_assignment:
      cluster_name: agent
      endpoints:
      - lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.2, port_value: 8502}}}}]
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {http2_protocol_options: {}}
  listeners:
  - address: {socket_address: {address: 127.0.0.2, port_value: 8080}}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: front
          http_filters:
          - name: router
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
          route_config:
            virtual_hosts:
            - {name: all, domains: ["*"], routes: [{match: {prefix: /}, route: {cluster: web}}]}
