{{- include "node-mounts.resolveValues" . -}}
{{- /*
Makes `helm uninstall` fail while Pods have mounts, which would be stuck in Terminating without agents, or while nodes
have Workspaces, which would lose their changes and keep their finalizer, as temporary ones would too. Old Helm
versions print only the hook's name, so the name is the instruction. `helm template` omits the hook, because kubectl
would apply it like any other object.
*/ -}}
{{- if include "node-mounts.hasCluster" . -}}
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
{{- /* Cluster-wide, because no Role can be created in a served namespace that has been deleted. */}}
{{- $hook := dict "helm.sh/hook" "pre-delete" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" $deletePolicy }}
{{- include "node-mounts.servedRole" (dict "root" . "name" $name "account" $name "annotations" $hook "clusterWide" true "rules" `
- apiGroups: [""]
  resources: [pods]
  verbs: [list]
- apiGroups: [mounts.datalayer.io]
  resources: [workspaces]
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
  restartPolicy: Never
  serviceAccountName: {{ $name | quote }}
  automountServiceAccountToken: true
  enableServiceLinks: false
  {{- range $field, $value := merge (pick .Values.agent "nodeSelector" "tolerations") (pick .Values "imagePullSecrets") }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  securityContext:
    runAsNonRoot: true
    runAsUser: 65534
    runAsGroup: 65534
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: status
      image: {{ include "node-mounts.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [/usr/local/bin/node-mounts, status, --expect-none]
      args:
        - --annotation-prefix={{ .Values.pods.annotationPrefix }}
        - --all-namespaces
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      resources:
        requests:
          cpu: 10m
          memory: 32Mi
        limits:
          memory: 128Mi
{{- end }}
