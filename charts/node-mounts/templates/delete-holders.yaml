{{- /*
Holders belong to their Node, so `helm uninstall` would leave them. This runs after the release is deleted, when the
controller can no longer replace them. `node-mounts uninstall` deletes them itself and skips this hook.
*/ -}}
{{- if include "node-mounts.hasHolders" . }}
{{- $name := printf "%s-delete-holders" (include "node-mounts.fullname" .) }}
{{- $labels := include "node-mounts.labels" . }}
{{- $deletePolicy := "before-hook-creation,hook-succeeded,hook-failed" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: post-delete
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: {{ $deletePolicy }}
automountServiceAccountToken: false
{{- $hook := dict "helm.sh/hook" "post-delete" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" $deletePolicy }}
{{- include "node-mounts.servedRole" (dict "root" . "name" $name "account" $name "annotations" $hook "rules" `
- apiGroups: [""]
  resources: [pods]
  verbs: [list, delete]
`) }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
    app.kubernetes.io/component: delete-holders
  annotations:
    helm.sh/hook: post-delete
    helm.sh/hook-delete-policy: {{ $deletePolicy }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $arguments := list "uninstall" (printf "--only-holders=%s" (include "node-mounts.namespaces" . | fromJsonArray | join ",")) }}
  {{- include "node-mounts.hookPodSpec" (dict "root" . "account" $name "containers" (dict "delete-holders" $arguments)) | nindent 2 }}
{{- end }}
