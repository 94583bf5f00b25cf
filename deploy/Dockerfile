# A RewindDB server in a container. From the top of a checkout: docker build -t rewinddb -f deploy/Dockerfile .
# Without a checkout, with the URL of the repository: docker build -t rewinddb -f deploy/Dockerfile URL
# With a URL, `rewinddb version` names the commit only after --build-arg BUILDKIT_CONTEXT_KEEP_GIT_DIR=1.
FROM python:3.14-slim AS build
RUN apt-get update && apt-get install -y --no-install-recommends git
COPY . /source
# The kinds of vaults besides directories: s3, sftp, gcs, azure. Several with commas: --build-arg EXTRAS=s3,sftp
ARG EXTRAS=s3
ENV PIP_CONSTRAINT=/source/deploy/constraints.txt PIP_BUILD_CONSTRAINT=/source/deploy/constraints.txt
RUN python3 -m venv /opt/rewinddb && /opt/rewinddb/bin/pip install --no-cache-dir "/source${EXTRAS:+[$EXTRAS]}" \
    && ln -s rewinddb /opt/rewinddb/bin/rethinkdb

FROM python:3.14-slim AS server
# Any user can create a directory in a new volume, as in /tmp. The server's own files are private.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates tini && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 999 --home-dir /data rewinddb && install -d -o rewinddb -g rewinddb -m 1777 /data /vault
COPY --from=build /opt/rewinddb /opt/rewinddb
ENV PATH=/opt/rewinddb/bin:$PATH
WORKDIR /data
VOLUME /data
# Drivers, other servers, HTTP.
EXPOSE 28015 29015 8080
# Process 1 must reap orphans. With -s, that also works under `docker run --init`.
ENTRYPOINT ["tini", "-s", "--"]

# In the place of RethinkDB's image, with its command line, user and volume: docker build --target rethinkdb -t rethinkdb ...
# As there, everybody who reaches it is `admin`, unless `--initial-password` or REWINDDB_PASSWORD gives a password.
FROM server AS rethinkdb
# Health checks for that image use curl.
RUN apt-get update && apt-get install -y --no-install-recommends curl && rm -rf /var/lib/apt/lists/*
CMD ["rethinkdb", "--bind", "all"]

FROM server
# Its ports are open to others, so it does not start without a password for `admin` (REWINDDB_PASSWORD_FILE).
USER rewinddb
# The server drains when it is told to stop: give it `docker stop --time 90`.
ENTRYPOINT ["tini", "-s", "--", "rewinddb"]
CMD ["serve", "--bind", "all", "--data-dir", "/data/rewinddb"]
