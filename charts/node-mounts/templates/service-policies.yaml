{{- include "node-mounts.resolveValues" . -}}
{{- range $service := include "node-mounts.services" . | fromJsonArray }}
{{- $copy := dict "maxSize" .maxSize }}
---
apiVersion: mounts.datalayer.io/v1alpha1
kind: MountPolicy
metadata:
  name: {{ .name | quote }}
  labels:
    {{- include "node-mounts.labels" $ | nindent 4 }}
  annotations:
    {{- /* Deleting a policy unmounts everything under it, which a rollback to the first revision must not do. */}}
    {{- include "node-mounts.keep" $ | nindent 4 }}
    {{- if and (include "node-mounts.hasCluster" $) (not ($.Capabilities.APIVersions.Has "mounts.datalayer.io/v1alpha1/MountPolicy")) }}
    {{- /* Helm cannot create an ordinary object together with its CRD. */}}
    {{- include "node-mounts.createLast" $ | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector:
    matchLabels:
      kubernetes.io/metadata.name: {{ .sandboxNamespace | quote }}
  {{- with .limits }}
  limits:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  allow:
    {{- /* The first rule that allows a mount decides its default size, so the administrator's own come first. */}}
    {{- range .allow }}
    - {{ toJson . }}
    {{- end }}
    - {{ toJson (dict "empty" dict "copyOnWrite" $copy) }}
    {{- range .secrets }}
    - {{ toJson (dict "secret" (dict "name" .)) }}
    {{- end }}
    {{- range .repositories }}
    - {{ toJson (dict "git" (dict "url" . "secretNames" (list "$(user)-git")) "copyOnWrite" $copy) }}
    {{- end }}
    {{- range .images }}
    - {{ toJson (dict "image" (dict "reference" .) "copyOnWrite" $copy) }}
    {{- end }}
{{- end }}
