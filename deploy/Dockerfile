# The four servers and paxosctl. From the repository root:
#   docker build -f deploy/Dockerfile -t multi-paxos .
# Or from a directory that holds the five programs:
#   docker build -f deploy/Dockerfile -t multi-paxos --target prebuilt DIRECTORY
ARG RUST_IMAGE=rust:1-bookworm
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BASE_IMAGE} AS runtime
# Backups to S3 need the public certificate authorities.
RUN test -s /etc/ssl/certs/ca-certificates.crt || { \
        apt-get update && apt-get install -y --no-install-recommends ca-certificates \
        && rm -r /var/lib/apt/lists/*; }
# A new volume takes its owner from the directory at which it is mounted.
RUN install -d -o 10001 -g 10001 -m 0700 /data /backups
USER 10001:10001
WORKDIR /data
# A subdirectory of the volume can be moved away, which a mount point cannot.
ENV PAXOS_DIR=/data/node
CMD ["kv", "run", "--help"]

FROM runtime AS prebuilt
COPY kv shard-store topics consistent-core paxosctl /usr/local/bin/
# Fails if a program needs another processor or a newer C library.
RUN for name in kv shard-store topics consistent-core paxosctl; do "$name" --help >/dev/null || exit; done

FROM ${RUST_IMAGE} AS build
# `--workspace` would also enable the features of the test tools.
ARG CARGO_TARGETS="-p kv-server -p shard-store -p topics -p consistent-core -p paxosctl --bins"
WORKDIR /src
COPY . .
RUN cargo build --locked --release ${CARGO_TARGETS} \
    && for name in kv shard-store topics consistent-core paxosctl; do \
        install -D "target/release/$name" "/programs/$name" || exit; \
    done \
    && rm -r target

FROM runtime
COPY --from=build /programs/ /usr/local/bin/
