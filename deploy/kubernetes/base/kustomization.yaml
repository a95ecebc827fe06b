# What all servers share. An overlay adds the namespace and the command.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - network-policy.yaml
  - disruption-budget.yaml
  - stateful-set.yaml
