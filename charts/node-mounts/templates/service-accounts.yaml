{{- include "node-mounts.resolveValues" . -}}
{{- $labels := include "node-mounts.labels" . | fromYaml }}
{{- range include "node-mounts.services" . | fromJsonArray }}
{{- $subjects := list (dict "kind" "ServiceAccount" "name" .name "namespace" .namespace) }}
---
# It may claim sandboxes, and mount for its users what its MountPolicy allows. It can read no Secret, and can neither
# create a Pod nor exec into one.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- toYaml (dict "name" .name "namespace" .namespace "labels" $labels) | nindent 2 }}
  {{- with .serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- $rules := `
- {apiGroups: [extensions.agents.x-k8s.io], resources: [sandboxclaims], verbs: [create, get, list, watch, patch, delete]}
# To find a claim's Pod.
- {apiGroups: [agents.x-k8s.io], resources: [sandboxes], verbs: [get]}
` }}
{{- include "node-mounts.servedRole" (dict "root" $ "name" .name "namespace" .sandboxNamespace "subjects" $subjects "rules" $rules) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- toYaml (dict "name" (print .name "-mounts") "namespace" .sandboxNamespace "labels" $labels) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-mounts-service}
subjects: {{ toJson $subjects }}
{{- include "node-mounts.servedRole" (dict "root" $ "name" (print "delegate-" .name) "clusterWide" true "subjects" $subjects "rules" (printf `
# With get, the client checks where a user's Git token may go.
- {apiGroups: [mounts.datalayer.io], resources: [mountpolicies], resourceNames: [%q], verbs: [delegate, get]}
` .name)) }}
{{- end }}
