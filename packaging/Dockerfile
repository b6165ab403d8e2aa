# An image with the conventions of Consul's: see docs/integrate/docker.md. From the repository root:
#
#   make dist && docker build -f packaging/Dockerfile -t svcmesh .

FROM debian:12-slim
# Health checks and scripts for Consul's image use Alpine's programs. BusyBox supplies those that Debian omits, such as
# ip, nslookup and ps. Alpine's shell accepts `[[`, `source` and `pipefail`, which bash does too, but dash does not.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends busybox ca-certificates curl jq libcap2-bin netcat-openbsd wget \
    && for name in $(busybox --list); do command -v "$name" >/dev/null || ln -s /bin/busybox "/usr/bin/$name"; done \
    && ln -sf bash /bin/sh \
    && rm -rf /var/lib/apt/lists/*

ARG TARGETARCH
ADD dist/svcmesh_*_linux_${TARGETARCH:-*}.tar.gz /opt/
COPY dist/docker-entrypoint.sh packaging/container/su-exec packaging/container/wget /usr/local/bin/
COPY packaging/container/setup.sh /tmp/
RUN sh /tmp/setup.sh && rm /tmp/setup.sh

VOLUME /consul/data /data
EXPOSE 8300 8301 8301/udp 8302 8302/udp 8500 8600 8600/udp
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["agent", "-dev", "-client", "0.0.0.0"]
