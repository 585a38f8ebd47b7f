# From the top of a checkout: docker build -t leto -f examples/deploy/Dockerfile .
# The first stage compiles, which takes some minutes; the second one needs no compiler.
FROM python:3.15 AS build
COPY tools /src/tools
RUN pip install --no-cache-dir --require-hashes -r /src/tools/constraints/check.txt
COPY LICENSE README.md pyproject.toml /src/
COPY adapters /src/adapters
COPY leto /src/leto
COPY sim /src/sim
RUN HATCH_BUILD_HOOK_ENABLE_CUSTOM=true pip wheel --no-deps --no-build-isolation --wheel-dir /wheels /src

FROM python:3.15-slim
COPY tools/constraints/run.txt /tmp/run.txt
COPY --from=build /wheels /tmp/wheels
RUN pip install --no-cache-dir --require-hashes -r /tmp/run.txt \
    && pip install --no-cache-dir --no-deps /tmp/wheels/*.whl \
    && rm -r /tmp/run.txt /tmp/wheels \
    && useradd --uid 1000 leto \
    && install -d -o leto -m 700 /var/lib/leto /backups
USER 1000
ENV LETO_RAFTDIR=/var/lib/leto
VOLUME /var/lib/leto
EXPOSE 5379 15379
ENTRYPOINT ["leto"]
