{{- include "node-mounts.resolveValues" . -}}
{{- range $service := include "node-mounts.services" . | fromJsonArray }}
{{- range $pool := .pools }}
{{- $metadata := dict "name" .name "namespace" $service.sandboxNamespace "labels" (include "node-mounts.labels" $ | fromYaml) }}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  networkPolicy:
    {{- include "node-mounts.poolNetworkPolicy" (dict "root" $ "pool" $pool) | nindent 4 }}
  podTemplate:
    {{- include "node-mounts.poolTemplate" (dict "root" $ "service" $service "pool" $pool) | nindent 4 }}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  replicas: {{ int .replicas }}
  sandboxTemplateRef:
    name: {{ .name | quote }}
  # Pods of an old template cannot be handed out. Claimed ones keep running.
  updateStrategy:
    type: Recreate
---
# agent-sandbox creates a NetworkPolicy from the template's rules, and deletes it with the template. This one outlives the pool,
# so that the sandboxes which still run then have no egress, instead of any.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- toYaml $metadata | nindent 2 }}
  annotations:
    {{- include "node-mounts.keep" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      mounts.datalayer.io/pool: {{ .name | quote }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ $service.namespace | quote }}
      ports: [{port: 24801}, {port: 24802}]
{{- end }}
{{- end }}
