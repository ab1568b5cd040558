# The cluster of `make quickstart`, for kind 0.33.
apiVersion: kind.x-k8s.io/v1alpha4
kind: Cluster
featureGates: {ImageVolume: true}   # for mounts of images; the default since Kubernetes 1.35
nodes:
  - role: control-plane             # the tested Kubernetes, and the last that accepts cgroup v1 by default
    image: kindest/node:v1.34.11@sha256:44e222ee2132dab25ff87301682f89eb82c7880ea3a1bf543bfe9708fd08d67d
