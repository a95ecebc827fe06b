# Three nodes of one server, with clients at 127.0.0.1:7001 to 7003, and probes and metrics at
# 9001 to 9003. Build the image (../Dockerfile), and then run in this directory:
#   (umask 077; echo "PAXOS_SECRET=$(openssl rand -hex 32)" >.env)
#   SERVER=kv docker compose up -d
name: paxos-${SERVER:-kv}

services:
  node1:
    extends: { file: servers.yaml, service: "${SERVER:-kv}" }
    environment: { NODE: node1, CLIENT_ADDRESS: "127.0.0.1:7001" }
    ports: ["127.0.0.1:7001:7000", "127.0.0.1:9001:9000"]
    volumes: ["node1:/data", "backups:/backups"]
  node2:
    extends: { file: servers.yaml, service: "${SERVER:-kv}" }
    environment: { NODE: node2, CLIENT_ADDRESS: "127.0.0.1:7002" }
    ports: ["127.0.0.1:7002:7000", "127.0.0.1:9002:9000"]
    volumes: ["node2:/data", "backups:/backups"]
  node3:
    extends: { file: servers.yaml, service: "${SERVER:-kv}" }
    environment: { NODE: node3, CLIENT_ADDRESS: "127.0.0.1:7003" }
    ports: ["127.0.0.1:7003:7000", "127.0.0.1:9003:9000"]
    volumes: ["node3:/data", "backups:/backups"]

volumes:
  node1:
  node2:
  node3:
  backups:
