# An image that runs as any user and with a read-only root filesystem. From the repository root:
#
#   docker build -f packaging/Dockerfile -t svcmesh --build-arg REVISION=$(git rev-parse --short HEAD) .
#   docker run --network host --read-only --user 1234 -v svcmesh:/data svcmesh agent -data-dir=/data \
#       -retry-join=10.0.0.1
#
# With --build-arg BASE=python:3.13-alpine the image is smaller, but filters and templates do not support
# regular expressions, because google-re2 has no wheel for Alpine.

ARG BASE=python:3.13-slim

FROM $BASE AS build
ARG REVISION=""
WORKDIR /source
COPY . .
RUN echo "$REVISION" >svcmesh/REVISION \
    && if [ -e /etc/alpine-release ]; then sed -i '/google-re2/d' pyproject.toml; fi \
    && python -m venv /opt/svcmesh \
    && /opt/svcmesh/bin/pip install --no-cache-dir --only-binary :all: \
        --constraint packaging/requirements.txt '.[template]'

FROM $BASE
COPY --from=build /opt/svcmesh /opt/svcmesh
RUN mkdir -m 1777 /data
VOLUME /data
ENV PATH=/opt/svcmesh/bin:$PATH PYTHONDONTWRITEBYTECODE=1
USER nobody
ENTRYPOINT ["svcmesh"]
CMD ["agent", "-data-dir=/data"]
