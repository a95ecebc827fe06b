apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: shard-store
resources:
  - ../base
patches:
  - target: { kind: StatefulSet }
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/args
        value:
          - shard-store
          - run
          - --clients=0.0.0.0:7000
          - --status=0.0.0.0:9000
          - --password-file=/etc/paxos/password
          # A write takes twice this long. Lower it to what your machines' clocks guarantee.
          - --clock-bound=100ms
