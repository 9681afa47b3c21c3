# From the repository's root: docker build -f deploy/Dockerfile -t dynamo-kv:0.11.0.dev0 .

# As in .python-version.
ARG PYTHON_VERSION=3.15
# Other bases must be Debian or derived from it, and have the same Python at the same path.
ARG BUILD_BASE=docker.io/library/python:${PYTHON_VERSION}-bookworm
ARG RUNTIME_BASE=docker.io/library/python:${PYTHON_VERSION}-slim-bookworm

FROM ${BUILD_BASE} AS build
WORKDIR /src
COPY . .
# 0 compiles five times faster and runs slower.
ARG DYNAMO_OPTIMIZE=3
# Without `shop` and `stripe` the image is much smaller and runs only the store.
ARG EXTRAS=node,backup,dynamodb,ion,parquet,xlsx,tracing,shop,stripe
# A wheel in dist/ to install instead of compiling one.
ARG WHEEL=
RUN test -n "$WHEEL" || make wheel
RUN python3 -m venv /opt/dynamo \
    && /opt/dynamo/bin/pip install --no-cache-dir -c requirements.lock "${WHEEL:-$(echo dist/dynamo_kv-*.whl)}[${EXTRAS}]" \
    && /opt/dynamo/bin/dynamo-node --version >version \
    && { grep 'compiled core' version || test -n "$WHEEL"; }

FROM ${RUNTIME_BASE}
RUN apt-get update \
    && apt-get install -y --no-install-recommends curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 dynamo \
    && useradd --uid 10001 --gid dynamo --home-dir /var/lib/dynamo dynamo \
    && install -d -o dynamo -g dynamo -m 0750 /var/lib/dynamo /var/lib/dynamo-secrets
COPY --from=build /opt/dynamo /opt/dynamo
ENV PATH=/opt/dynamo/bin:$PATH
USER 10001:10001
WORKDIR /var/lib/dynamo
VOLUME /var/lib/dynamo
# Native protocol, gRPC, HTTP.
EXPOSE 7400 7500 7600
HEALTHCHECK --interval=10s --timeout=5s --start-period=2m \
    CMD ["sh", "-c", "curl -fs http://127.0.0.1:7600/health?check=local || curl -fsk https://127.0.0.1:7600/health?check=local"]
# The container's host name is the node's name.
CMD ["sh", "-c", "exec dynamo-node run --auto --config /etc/dynamo/cluster.yml --name \"$(uname -n)\" --data /var/lib/dynamo/data"]
