# An image with the conventions of Consul's: see docs/install.md. From the repository root:
#
#   make dist && docker build -f packaging/Dockerfile -t svcmesh .

FROM debian:12-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/*

ARG TARGETARCH
ADD dist/svcmesh_*_linux_${TARGETARCH:-*}.tar.gz /opt/
COPY dist/docker-entrypoint.sh /usr/local/bin/
COPY packaging/container/setup.sh /tmp/
RUN sh /tmp/setup.sh && rm /tmp/setup.sh

VOLUME /consul/data /data
EXPOSE 8300 8301 8301/udp 8302 8302/udp 8500 8600 8600/udp
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["agent", "-dev", "-client", "0.0.0.0"]
