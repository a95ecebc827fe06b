# Three nodes on one host, with HTTP at 127.0.0.1:8081 to 8083. In this directory:
#   (umask 077; echo "PAXOS_SECRET=$(openssl rand -hex 32)" >.env)
#   docker compose up
name: job-queue

x-node: &node
  build:
    context: ../../..
    dockerfile: examples/job_queue/deploy/Dockerfile
  environment:
    PAXOS_PEERS: queue1:7101,queue2:7101,queue3:7101
    PAXOS_SECRET: ${PAXOS_SECRET:?set it in .env to the output of openssl rand -hex 32}
  healthcheck:
    test: [CMD, paxosctl, health, /data/node]
    interval: 5s
    start_period: 5m
  restart: unless-stopped
  stop_grace_period: 30s
  mem_limit: 512m
  read_only: true
  cap_drop: [ALL]

services:
  queue1:
    <<: *node
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["queue1:/data"]
  queue2:
    <<: *node
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["queue2:/data"]
  queue3:
    <<: *node
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["queue3:/data"]

volumes:
  queue1:
  queue2:
  queue3:
