# Gives each pod a stable name, such as paxos-0.paxos-peers.
apiVersion: v1
kind: Service
metadata:
  name: paxos-peers
spec:
  clusterIP: None
  # No pod becomes ready until it has reached its peers.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: paxos
  ports:
    - { name: peers, port: 7101, protocol: UDP }
---
# Sends clients to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: paxos
spec:
  selector:
    app.kubernetes.io/name: paxos
  ports:
    - { name: clients, port: 6379, targetPort: clients }
