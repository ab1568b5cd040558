{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "node-mounts.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "node-mounts.selector" . | nindent 6 }}
    # Policies are additive. These components have their own and must not inherit this one.
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: NotIn
        values: [supervisor, relay]
  policyTypes: [Ingress, Egress]
  ingress:
    # Health and metrics. The agent serves /gateway and /mounts only to loopback.
    - from:
        {{- include "node-mounts.observers" . | nindent 8 }}
      ports:
        - protocol: TCP
          port: {{ .Values.agent.healthPort }}
        {{- if .Values.controller.enabled }}
        - protocol: TCP
          port: 9404
        - protocol: TCP
          port: 9405
        {{- end }}
  egress:
    {{- include "node-mounts.dnsEgress" . | nindent 4 }}
    {{- if .Values.kinds.git.enabled }}
    # git to any address: the agent checks each address itself.
    - ports:
        {{- range .Values.kinds.git.ports }}
        - protocol: TCP
          port: {{ . }}
        {{- end }}
    {{- end }}
    # The API server.
    - ports:
        {{- range ternary (list .Values.apiServer.port) (list 443 6443 8443 16443) (gt (int .Values.apiServer.port) 0) }}
        - protocol: TCP
          port: {{ . }}
        {{- end }}
      {{- with .Values.apiServer.cidr }}
      to:
        - ipBlock:
            cidr: {{ . }}
      {{- end }}
{{- end }}
