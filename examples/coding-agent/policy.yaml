# What main.py and examples/service may mount for a user.
apiVersion: mounts.datalayer.io/v1alpha1
kind: MountPolicy
metadata: {name: coding-agent}
spec:
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: datalayer-runtimes}}
  allow:
    - {empty: {}, copyOnWrite: {maxSize: 1Gi}}
    - {secret: {name: "$(user)-keys"}}
    - {git: {url: "https://github.com/jpvanhal/*"}, copyOnWrite: {maxSize: 1Gi}}
