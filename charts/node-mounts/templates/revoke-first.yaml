{{- /*
`helm uninstall` fails while Pods have mounts: without agents they would hang in Terminating. The name is
what an old Helm says of it. `node-mounts uninstall` asks the agents themselves, and runs no hook.
*/ -}}
{{- $name := printf "%s-revoke-first" (include "node-mounts.fullname" .) -}}
{{- $labels := include "node-mounts.labels" . -}}
{{- $away := "before-hook-creation,hook-succeeded,hook-failed" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: {{ $away }}
automountServiceAccountToken: false
{{- $hook := dict "helm.sh/hook" "pre-delete" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" $away }}
{{- include "node-mounts.servedRole" (dict "root" . "name" $name "account" $name "annotations" $hook "rules" `
- apiGroups: [""]
  resources: [pods]
  verbs: [list]
`) }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
    app.kubernetes.io/component: revoke-first
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: {{ $away }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $status := list "status" "--expect-none" "--annotation-prefix" .Values.nodeMountGateway.annotationPrefix }}
  {{- $containers := dict }}
  {{- range include "node-mounts.namespaces" . | fromJsonArray }}
  {{- $_ := set $containers . (concat $status (list "-n" .)) }}
  {{- else }}
  {{- $_ := set $containers "all-namespaces" (append $status "--all-namespaces") }}
  {{- end }}
  {{- include "node-mounts.once" (dict "root" . "account" $name "containers" $containers) | nindent 2 }}
