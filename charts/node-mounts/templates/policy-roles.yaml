{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.controller.enabled }}
{{- $labels := include "node-mounts.labels" . }}
{{- $fullname := include "node-mounts.fullname" . }}
{{- /*
The first release owns the roles with fixed names. Unlike the CRDs, they are not kept on uninstall: they must not outlive
the admission policies that confine them. Another release recreates them in its next upgrade.
*/}}
{{- range $name := list "node-mounts-user" "node-mounts-service" }}
{{- if include "node-mounts.mayOwn" (list $ "rbac.authorization.k8s.io/v1" "ClusterRole" $name) }}
---
# For RoleBindings. An administrator also grants `use` or `delegate` on a MountPolicy, and a user's rights on their Pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings, mountsnapshots, workspaces, mountexports]
    verbs: [get, list, watch, create, update, patch, delete]
  # Admission allows only a patch that asks to purge one's own data.
  - apiGroups: [mounts.datalayer.io]
    resources: [retaineddata]
    verbs: [get, list, watch, patch]
  {{- if eq $name "node-mounts-service" }}
  # Not for users: the spec of another user's Pod may have credentials.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  {{- else }}
  # A RoleBinding limits this to its own namespace, whose labels policies select.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
  {{- /* Without credentials there are no bridges, and the controller could not count the Secrets. */}}
  {{- if $.Values.credentials }}
  # The second verb subjects the holder to the admission policy {{ $fullname }}-bridge-secrets.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create, create-for-bridge]
  {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- /* Also without controller.defaultPolicy: an administrator's own version serves the same accounts. */}}
{{- $writers := list }}
{{- range .Values.admission.grants.writers | default list | uniq }}
{{- $writers = append $writers (dict "apiGroup" "rbac.authorization.k8s.io" "kind" "User" "name" .) }}
{{- end }}
{{- range .Values.admission.grants.writerGroups }}
{{- $writers = append $writers (dict "apiGroup" "rbac.authorization.k8s.io" "kind" "Group" "name" .) }}
{{- end }}
{{- if $writers }}
{{- include "node-mounts.servedRole" (dict "root" . "name" (print $fullname "-default-policy") "subjects" $writers "clusterWide" true "rules" `
- apiGroups: [mounts.datalayer.io]
  resources: [mountpolicies]
  resourceNames: [default]
  verbs: [use, delegate]
`) }}
{{- end }}
{{- with .Values.controller.policyReaders }}
---
# For `node-mounts can-i`.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $fullname }}-policy-readers
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $fullname }}-policy-readers
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $fullname }}-policy-readers
subjects:
  {{- range . }}
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- $controller := include "node-mounts.controller" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $controller }}-policies
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get, list, watch{{ if .Values.controller.defaultPolicy }}, create{{ end }}]
  # Admission requires this to write a Workspace or a sandbox in the name of a MountBinding's author or service.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [provision]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies/status]
    verbs: [update, patch]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountrestrictions]
    verbs: [list, watch, create, update, delete]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # To start no sandbox on a node that is being drained.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # To recheck the rights of authors.
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $controller }}-policies
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $controller }}-policies
subjects:
  - kind: ServiceAccount
    name: {{ $controller | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
