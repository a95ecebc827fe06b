apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: consistent-core
resources:
  - ../base
patches:
  - target: { kind: StatefulSet }
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - consistent-core
          - run
          - --name=$(POD_NAME)
          - --data-dir=/data/node
          - --initial-cluster=paxos-0=http://paxos-0.paxos-peers:7101,paxos-1=http://paxos-1.paxos-peers:7101,paxos-2=http://paxos-2.paxos-peers:7101
          - --initial-advertise-peer-urls=http://$(PAXOS_ADVERTISE)
          - --listen-peer-urls=http://0.0.0.0:7101
          - --listen-client-urls=http://0.0.0.0:7000
          - --advertise-client-urls=http://$(POD_NAME).paxos-peers.$(POD_NAMESPACE).svc:7000
          - --listen-metrics-urls=http://0.0.0.0:9000
  - target: { kind: Service, name: paxos }
    patch: |-
      - { op: replace, path: /spec/ports/0/port, value: 2379 }
