{{- include "node-mounts.resolveValues" . -}}
{{- $classes := list }}
{{- range list .Values.agent.priorityClassName (ternary .Values.controller.priorityClassName "" .Values.controller.enabled) }}
{{- if hasPrefix "system-" . }}{{ $classes = append $classes . }}{{ end }}
{{- end }}
{{- with $classes }}
# Some clusters, such as GKE's, admit the system priority classes only where a ResourceQuota names them. This one
# limits nothing.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "node-mounts.fullname" $ }}-critical-pods
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" $ | nindent 4 }}
spec:
  hard:
    pods: 1M
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: {{ uniq . | toJson }}
{{- end }}
