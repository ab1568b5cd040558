{{- include "node-mounts.resolveValues" . -}}
{{- if not .Values.driver.gatewayOnly }}
# Cluster-scoped, so only one release can install it.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: local.csi.datalayer.io
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  attachRequired: false
  # Makes kubelet report whether a volume is inline. The driver serves only inline volumes.
  podInfoOnMount: true
  volumeLifecycleModes: [Ephemeral]
  fsGroupPolicy: None
{{- end }}
