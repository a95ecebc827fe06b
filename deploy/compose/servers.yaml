# How a node of each server runs. compose.yaml selects one of these.
x-node: &node
  image: ${IMAGE:-multi-paxos}
  environment:
    PAXOS_PEERS: node1:7101,node2:7101,node3:7101
    PAXOS_SECRET: ${PAXOS_SECRET:?set it in .env to the output of openssl rand -hex 32}
    PAXOS_FOUNDING: ${PAXOS_FOUNDING:-}
    PAXOS_AUTO_RAISE: ${PAXOS_AUTO_RAISE:-}
    PAXOS_HEARTBEAT_INTERVAL: ${PAXOS_HEARTBEAT_INTERVAL:-}
    PAXOS_ELECTION_TIMEOUT: ${PAXOS_ELECTION_TIMEOUT:-}
    PAXOS_BACKUP_URL: ${PAXOS_BACKUP_URL:-}
    PAXOS_BACKUP_INTERVAL: ${PAXOS_BACKUP_INTERVAL:-}
    # Clients arrive through Docker's bridge, but compose.yaml publishes the ports only on loopback.
    PROTECTED_MODE: "no"
  healthcheck:
    test: [CMD, paxosctl, health, /data/node]
    interval: 5s
    start_period: 5m
  restart: unless-stopped
  stop_grace_period: 30s
  mem_limit: ${MEMORY:-2g}
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

services:
  kv:
    <<: *node
    command: kv run --clients 0.0.0.0:7000 --status 0.0.0.0:9000
  shard-store:
    <<: *node
    # Containers on one host share its clock.
    command: shard-store run --clients 0.0.0.0:7000 --status 0.0.0.0:9000 --clock-bound 5ms
  topics:
    <<: *node
    command:
      - sh
      - -c
      - >-
        exec topics run --clients 0.0.0.0:7000 --status 0.0.0.0:9000
        --advertise-clients $$CLIENT_ADDRESS
  consistent-core:
    <<: *node
    command:
      - sh
      - -c
      - >-
        exec consistent-core run --name $$NODE --data-dir /data/node
        --initial-cluster node1=http://node1:7101,node2=http://node2:7101,node3=http://node3:7101
        --listen-peer-urls http://0.0.0.0:7101 --listen-metrics-urls http://0.0.0.0:9000
        --listen-client-urls http://0.0.0.0:7000 --advertise-client-urls http://$$CLIENT_ADDRESS
