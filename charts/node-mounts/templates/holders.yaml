{{- include "node-mounts.resolveValues" . -}}
{{- /* The rights that the controller needs for holders. admission-holders.yaml confines them. */ -}}
{{- if include "node-mounts.hasHolders" . }}
{{- $account := include "node-mounts.controller" . }}
{{- $volumes := .Values.kinds.persistentVolumeClaim.enabled }}
{{- $labels := include "node-mounts.labels" . }}
{{- include "node-mounts.servedRole" (dict "root" . "name" (print $account "-holders") "account" $account "rules" (printf `
# This role owns the holders, so that the garbage collector deletes them with it.
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, clusterroles]
  resourceNames: [%s-holders]
  verbs: [get]
- apiGroups: [""]
  resources: [pods]
  verbs: [create, delete]
# A holder requests only what these demand.
- apiGroups: [""]
  resources: [limitranges]
  verbs: [list]
# kubelet reports a failed mount only in an event.
- apiGroups: [""]
  resources: [events]
  verbs: [get, list, watch]
` $account)) }}
{{- if $volumes }}
{{- include "node-mounts.servedRole" (dict "root" . "name" (print $account "-volumes") "account" $account "rules" `
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, list, watch]
`) }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $account }}-nodes
  labels:
    {{- $labels | nindent 4 }}
rules:
  # A holder needs its node to be ready.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  {{- if $volumes }}
  # To learn whether a claim can be used on a node without attaching a disk.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, csidrivers]
    verbs: [get]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $account }}-nodes
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $account }}-nodes
subjects:
  - kind: ServiceAccount
    name: {{ $account | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- if and $volumes .Values.sharedVolume.claimName }}
---
# To refuse a tenant's claim that is bound to the storage of a shared volume.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $account }}-shared-volumes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: {{ include "node-mounts.sharedVolumeClaims" . }}
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $account }}-shared-volumes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $account }}-shared-volumes
subjects:
  - kind: ServiceAccount
    name: {{ $account | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
{{- if include "node-mounts.hasHolders" . }}
---
# Preempting a holder frees nothing while its tenants run, so the scheduler should choose those instead.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ include "node-mounts.fullname" . }}-holder
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
# The highest value below the system's classes.
value: 1000000000
preemptionPolicy: Never
description: Holder Pods of node-mounts, which keep volumes and images mounted for other Pods.
{{- end }}
