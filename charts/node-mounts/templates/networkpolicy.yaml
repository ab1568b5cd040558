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
    # Policies add up: these have their own, and must not gain from this.
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: NotIn
        values: [supervisor, relay]
  policyTypes: [Ingress, Egress]
  ingress:
    # Health and metrics. What names folders is answered to loopback alone, whoever asks.
    - from:
        {{- include "node-mounts.observers" . | nindent 8 }}
      ports:
        - protocol: TCP
          port: {{ .Values.driver.healthPort }}
        {{- if .Values.controller.enabled }}
        - protocol: TCP
          port: 9404
        - protocol: TCP
          port: 9405
        {{- end }}
  egress:
    # DNS, wherever it is served: a cache on the node has no Pod to select.
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
    {{- if .Values.nodeMountGateway.repositories }}
    # Repositories, wherever they are: the agent itself judges each address.
    - ports:
        {{- range .Values.nodeMountGateway.git.ports }}
        - protocol: TCP
          port: {{ . }}
        {{- end }}
    {{- end }}
    # The API server: without it the agent mounts nothing.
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
