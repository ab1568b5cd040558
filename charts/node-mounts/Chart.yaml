apiVersion: v2
name: node-mounts
description: Mounts directories into running Kubernetes Pods, and unmounts them again
type: application
version: 0.1.0
appVersion: 0.1.0
# The chart needs bound service account tokens and DaemonSet surge settings. The admission policies
# need 1.30. Nodes need Linux 5.12 for mount_setattr, which Helm cannot check.
kubeVersion: ">=1.25.0-0"
home: https://github.com/datalayer/node-mounts
sources:
  - https://github.com/datalayer/node-mounts
keywords: [storage, mount, sandbox]
