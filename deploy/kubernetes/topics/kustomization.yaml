apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: topics
resources:
  - ../base
patches:
  - target: { kind: StatefulSet }
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - topics
          - run
          - --clients=0.0.0.0:7000
          - --status=0.0.0.0:9000
          - --advertise-clients=$(POD_NAME).paxos-peers.$(POD_NAMESPACE).svc:7000
  - target: { kind: Service, name: paxos }
    patch: |-
      - { op: replace, path: /spec/ports/0/port, value: 9092 }
