# Edgewater's two images; see docs/operator/containers.md. Build them in the root of the repository:
#
#   docker build -f deploy/Dockerfile -t edgewater .
#   docker build -f deploy/Dockerfile -t edgewater-agent --target agent .
#
# BASE can be any image with Python 3.14 or 3.15, its module venv, openssl and useradd. The agent needs only Python 3.11.
ARG BASE=docker.io/library/python:3.15-slim-bookworm

FROM ${BASE} AS wheel
COPY requirements/build.txt /requirements/
RUN python3 -m venv /build \
    && /build/bin/pip install --no-cache-dir --no-deps --require-hashes --only-binary :all: -r /requirements/build.txt
# The agent's environment has no pip of its own, and sees the packages that a derived image installs with the base's.
COPY requirements/agent.txt /requirements/
RUN python3 -m venv --without-pip --system-site-packages /opt/edgewater \
    && /build/bin/pip --python /opt/edgewater/bin/python install --no-cache-dir --no-deps --ignore-installed \
        --require-hashes --only-binary :all: -r /requirements/agent.txt
COPY . /source
RUN cd /source && /build/bin/hatchling build --target wheel --directory /dist

FROM wheel AS agent-environment
# The agent never imports the server's packages, so their bytecode would only take space.
RUN /build/bin/pip --python /opt/edgewater/bin/python install --no-cache-dir --no-deps --no-index --no-compile /dist/*.whl \
    && cd /opt/edgewater/lib/python3*/site-packages \
    && python3 -P -m compileall -q "$PWD/edgewater" "$PWD/edge_agent"

FROM ${BASE} AS runtime
RUN groupadd --gid 10001 edgewater \
    && useradd --uid 10001 --gid 10001 --no-log-init --home-dir /data --shell /usr/sbin/nologin edgewater \
    && install -d -o 10001 -g 10001 /data
ENV PATH=/opt/edgewater/bin:$PATH HOME=/data PYTHONUNBUFFERED=1 EDGEWATER_CONTAINER=1 EDGEWATER_HEALTH_ADDRESS=127.0.0.1:9090
HEALTHCHECK --interval=30s --timeout=10s --start-period=60s CMD ["python", "-P", "-m", "edgewater.probe", "ready"]
# Every default folder of the commands is relative to the working directory, and so is in the volume.
WORKDIR /data
ENTRYPOINT ["edgewater"]

FROM runtime AS agent
COPY --from=agent-environment /opt/edgewater /opt/edgewater
USER 10001:10001
VOLUME /data
CMD ["agent", "run"]

FROM runtime AS server
COPY requirements/server.txt /opt/edgewater/requirements.txt
# Faust has no wheel for Linux on ARM. There pip builds it from source, which needs no compiler.
RUN python3 -m venv /opt/edgewater \
    && pip install --no-cache-dir --no-deps --require-hashes -r /opt/edgewater/requirements.txt
COPY --from=wheel /dist /opt/edgewater/dist
# Without its extras, the wheel installs on a Python that is too old for the server. The second command fails there.
RUN pip install --no-cache-dir --no-deps --no-index /opt/edgewater/dist/*.whl && edgewater up --help >/dev/null
USER 10001:10001
VOLUME /data
# Commands find a project that is mounted here. Its data stays in the volume, so the mount can be read-only.
ENV EDGEWATER_PROJECT=/app
# The console, MQTT, the CA, the controller, and the PostgreSQL port once it is set. All of them use TLS.
EXPOSE 8088 8883 8443 8444 5432
CMD ["up", "--unattended"]
