apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: paxos
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: paxos
  ingress:
    # Pods of this namespace may use every port.
    - from:
        - podSelector: {}
    # Other namespaces need a label.
    - from:
        - namespaceSelector:
            matchLabels: { paxos-client: "true" }
      ports:
        - port: clients
    - from:
        - namespaceSelector:
            matchLabels: { paxos-monitor: "true" }
      ports:
        - port: status
