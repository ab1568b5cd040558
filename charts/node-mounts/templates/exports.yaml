{{- include "node-mounts.resolveValues" . -}}
{{- if include "node-mounts.hasWorkspaces" . }}
{{- $name := include "node-mounts.workspaceController" . }}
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
    app.kubernetes.io/component: workspaces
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
      app.kubernetes.io/component: workspaces
  policyTypes: [Ingress]
  ingress:
    - ports:
        - protocol: TCP
          port: 10250
      from:
        {{- with .Values.networkPolicy.exportsFrom }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        # The API server connects through a tunnel's Pod, such as konnectivity's,
        - namespaceSelector:
            matchExpressions:
              - key: kubernetes.io/metadata.name
                {{- with include "node-mounts.namespaces" . | fromJsonArray }}
                operator: NotIn
                values: {{ toJson . }}
                {{- else }}
                operator: In
                values: [kube-system]
                {{- end }}
        # or from its own address or a node's, which the chart cannot know. Some network plugins also match Pods with these.
        - ipBlock:
            cidr: 0.0.0.0/0
        {{- if .Values.networkPolicy.ipv6 }}
        - ipBlock:
            cidr: "::/0"
        {{- end }}
        {{- end }}
{{- if and (not .Values.networkPolicy.exportsFrom) (.Capabilities.APIVersions.Has "cilium.io/v2/CiliumNetworkPolicy") }}
---
# With Cilium, an ipBlock matches neither Pods nor nodes.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: {{ $name }}-exports
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  endpointSelector:
    matchLabels:
      {{- include "node-mounts.selector" . | nindent 6 }}
      app.kubernetes.io/component: workspaces
  ingress:
    - fromEntities: [kube-apiserver, host, remote-node]
      toPorts:
        - ports:
            - protocol: TCP
              port: "10250"
{{- end }}
{{- end }}
{{- end }}
