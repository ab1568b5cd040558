{{- include "node-mounts.resolveValues" . -}}
{{- if include "node-mounts.hasSnapshots" . }}
{{- $name := include "node-mounts.snapshots" . }}
{{- $labels := include "node-mounts.labels" . }}
# Clients reach it through the API server's proxy, for diffs and exports.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  selector:
    {{- include "node-mounts.selector" . | nindent 4 }}
    app.kubernetes.io/component: snapshots
  ports:
    - name: exports
      port: 443
      targetPort: exports
{{- with .Values.controller.exportGroups }}
---
# Only this port, which serves nothing without the token of a MountExport.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-exports
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [services/proxy]
    resourceNames: ["https:{{ $name }}:exports"]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-exports
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-exports
subjects:
  {{- range . }}
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-exports
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "node-mounts.selector" . | nindent 6 }}
      app.kubernetes.io/component: snapshots
  policyTypes: [Ingress]
  ingress:
    # By default from anywhere: the API server may connect from its own address, a node's or a tunnel's Pod.
    - ports:
        - protocol: TCP
          port: 10250
      {{- with .Values.networkPolicy.exportsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
