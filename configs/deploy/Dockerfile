# Image for a node, a gateway or any other zdynamo command. Build it from the repository root:
#
#     docker build -f configs/deploy/Dockerfile -t zdynamo .

FROM python:3.13-slim AS build
# Optional extras, such as [otel] for tracing.
ARG EXTRAS=
WORKDIR /source
COPY pyproject.toml constraints.txt README.md LICENSE ./
COPY zdynamo zdynamo
RUN pip wheel --no-cache-dir --wheel-dir /wheels -c constraints.txt ".$EXTRAS"

FROM python:3.13-slim
RUN --mount=type=bind,from=build,source=/wheels,target=/wheels \
    pip install --no-cache-dir --no-index /wheels/*.whl
RUN useradd --uid 10001 --user-group --no-create-home --home-dir /data --shell /usr/sbin/nologin zdynamo \
    && install -d -o zdynamo -g zdynamo -m 0700 /data
ENV ZDYNAMO_NODE_DATA=/data
VOLUME /data
USER 10001:10001
WORKDIR /data
# Client, peer, gossip and HTTP ports, and the Redis port if you set ZDYNAMO_NODE_REDIS_PORT=6379.
EXPOSE 7400 7401 7402 7403 6379
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["zdynamo", "health"]
ENTRYPOINT ["zdynamo"]
CMD ["start"]
