{{- include "node-mounts.resolveValues" . -}}
{{- /*
A Job creates each key, because a key that Helm renders would be in the release's record, and Argo CD would replace it
at each sync. The Job runs before the pools change, and Helm deletes its rights when it ends.
*/ -}}
{{- range include "node-mounts.services" . | fromJsonArray }}
{{- $name := print .name "-token-key" }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded,hook-failed" }}
{{- $metadata := dict "name" $name "namespace" $.Release.Namespace "labels" (include "node-mounts.labels" $ | fromYaml) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- toYaml (merge (dict "annotations" $hook) $metadata) | nindent 2 }}
automountServiceAccountToken: false
{{- $rules := list (dict "apiGroups" (list "") "resources" (list "secrets") "resourceNames" (list .keySecret) "verbs" (list "get")) }}
{{- if not .tokenKeySecret }}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "create")) }}
{{- end }}
{{- include "node-mounts.servedRole" (dict "root" $ "name" $name "account" $name "annotations" $hook "namespace" .namespace "rules" (toYaml $rules)) }}
{{- include "node-mounts.servedRole" (dict "root" $ "name" $name "account" $name "annotations" $hook "namespace" .sandboxNamespace "rules" (printf `
- {apiGroups: [""], resources: [configmaps], verbs: [create]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [%q], verbs: [update]}
` .keyConfigMap)) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- toYaml $metadata | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- /* The controllers' nodes, which should have no sandboxes. */}}
      {{- range $field, $value := merge (pick $.Values.controller "nodeSelector" "tolerations") (pick $.Values "imagePullSecrets") }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: token-key
          image: {{ include "node-mounts.image" $ | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [/usr/local/bin/node-mounts, token-key]
          args:
            - {{ .namespace }}/{{ .keySecret }}
            - {{ .sandboxNamespace }}/{{ .keyConfigMap }}
            {{- if .tokenKeySecret }}
            - --must-exist
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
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
