{{- /*
Makes `helm uninstall` fail while Pods have mounts: without agents, they would be stuck in Terminating. Old Helm
versions print only the hook's name, so the name is the instruction. `node-mounts uninstall` queries the agents
directly and skips this hook.
*/ -}}
{{- $name := printf "%s-revoke-first" (include "node-mounts.fullname" .) -}}
{{- $labels := include "node-mounts.labels" . -}}
{{- $deletePolicy := "before-hook-creation,hook-succeeded,hook-failed" -}}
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
    helm.sh/hook-delete-policy: {{ $deletePolicy }}
automountServiceAccountToken: false
{{- $hook := dict "helm.sh/hook" "pre-delete" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" $deletePolicy }}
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
    helm.sh/hook-delete-policy: {{ $deletePolicy }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $status := list "status" "--expect-none" "--annotation-prefix" .Values.nodeMountGateway.annotationPrefix }}
  {{- $containers := dict }}
  {{- range include "node-mounts.namespaces" . | fromJsonArray }}
  {{- $_ := set $containers . (concat $status (list "-n" .)) }}
  {{- else }}
  {{- $_ := set $containers "all-namespaces" (append $status "--all-namespaces") }}
  {{- end }}
  {{- include "node-mounts.hookPodSpec" (dict "root" . "account" $name "containers" $containers) | nindent 2 }}
