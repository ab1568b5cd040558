"""Mount folders into running Kubernetes Pods."""
