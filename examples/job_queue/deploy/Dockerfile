# Build from the repository root:
#   docker build -f examples/job_queue/deploy/Dockerfile -t job-queue:0.1.0 .
ARG RUST_IMAGE=rust:1-bookworm
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${RUST_IMAGE} AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --release -p paxos-examples --example job_queue -p paxosctl --bin paxosctl

FROM ${BASE_IMAGE}
COPY --from=build /src/target/release/examples/job_queue /src/target/release/paxosctl /usr/local/bin/
# A new Docker volume takes its owner from this directory.
RUN install -d -o 10001 -g 10001 -m 0700 /data
USER 10001:10001
# A subdirectory of the volume can be moved away, which a mount point cannot.
ENV PAXOS_DIR=/data/node QUEUE_HTTP=0.0.0.0:8080
EXPOSE 7101/udp 8080/tcp
CMD ["job_queue"]
