{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.monitoring.dashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-dashboard" (include "node-mounts.fullname" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    {{- with .Values.monitoring.dashboardLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  node-mounts.json: |
    {{- .Files.Get "dashboards/node-mounts.json" | trim | nindent 4 }}
{{- end }}
