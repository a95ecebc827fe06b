apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kv
resources:
  - ../base
patches:
  - target: { kind: StatefulSet }
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - kv
          - run
          - --clients=0.0.0.0:7000
          - --status=0.0.0.0:9000
          - --password-file=/etc/paxos/password
