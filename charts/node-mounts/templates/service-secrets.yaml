{{- include "node-mounts.resolveValues" . -}}
{{- range $service := include "node-mounts.services" . | fromJsonArray }}
{{- with $patterns := include "node-mounts.writableSecrets" . | fromJsonArray }}
{{- /* A Role that is left in an earlier namespace keeps its policy, because that had another name. */}}
{{- $name := printf "secrets.%s.%s" $service.sandboxNamespace $service.name }}
{{- $metadata := dict "name" (print $service.name "-secrets") "namespace" $service.sandboxNamespace "labels" (include "node-mounts.labels" $ | fromYaml) }}
{{- /* A service chooses its users' names, so it could reach every name with this prefix and suffix anyway. */}}
{{- $regexps := list }}
{{- range $patterns }}
{{- $regexps = append $regexps (. | replace "." "[.]" | replace "$(user)" ".+") }}
{{- end }}
---
# Never add patch, whose response contains the values.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create, update, delete]}
---
# Without the admission policy below, the Role would expose every Secret. Helm and Argo CD create such policies last, and
# stop at an error, so this binding must wait for it.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- toYaml $metadata | nindent 2 }}
  annotations:
    argocd.argoproj.io/sync-wave: "1"
    {{- $guard := lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicyBinding" "" (printf "%s-%s" (include "node-mounts.fullname" $) $name) }}
    {{- if and (include "node-mounts.hasCluster" $) (not $guard) }}
    {{- include "node-mounts.createLast" $ | nindent 4 }}
    {{- end }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $metadata.name | quote }}}
subjects: [{kind: ServiceAccount, name: {{ $service.name | quote }}, namespace: {{ $service.namespace | quote }}}]
---
# RBAC cannot limit which Secrets the service writes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" $ }}-{{ $name }}
  labels:
    {{- include "node-mounts.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ $service.sandboxNamespace | quote }}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [secrets]
  matchConditions:
    - name: is-from-the-service
      {{- /* In any namespace, so that an upgrade which moves the service has no moment without the policy. */}}
      expression: request.userInfo.username.matches("^system:serviceaccount:[^:]+:{{ $service.name }}$")
  variables:
    - name: name
      expression: "object == null ? oldObject.metadata.name : object.metadata.name"
    - name: user
      expression: object.metadata.?annotations[?"mounts.datalayer.io/user"].orValue("")
    - name: oldUser
      expression: oldObject.metadata.?annotations[?"mounts.datalayer.io/user"].orValue("")
  validations:
    - expression: variables.name.matches("^({{ join "|" $regexps }})$")
      reason: Forbidden
      message: "the service may write only Secrets named {{ join " or " $patterns }}: add others to the chart's services.{{ $service.name }}.secrets"
    # With a finalizer, the response to a deletion would contain the values. An owner would manage the Secret itself.
    - expression: >-
        oldObject == null || (oldObject.type == "Opaque" && variables.oldUser != "" && (object == null || variables.user == variables.oldUser) &&
        oldObject.metadata.?annotations[?"mounts.datalayer.io/policy"].orValue("") == "{{ $service.name }}" &&
        !has(oldObject.metadata.finalizers) && !has(oldObject.metadata.ownerReferences))
      reason: Forbidden
      message: "the Secret exists, and does not belong to this user of only this service, or has a finalizer or an owner: ask an administrator to change it"
    # Other labels and annotations instruct controllers, ours and others, to copy or fill a Secret.
    - expression: >-
        object == null || (object.type == "Opaque" && variables.user != "" && !object.?immutable.orValue(false) &&
        object.metadata.annotations == {"mounts.datalayer.io/user": variables.user, "mounts.datalayer.io/policy": "{{ $service.name }}"} &&
        object.metadata.?labels.orValue({}) == {"mounts.datalayer.io/mountable": "true"} &&
        !has(object.metadata.finalizers) && !has(object.metadata.ownerReferences))
      reason: Forbidden
      message: "a user's Secret must be Opaque and mutable, with only the label mounts.datalayer.io/mountable=true and the annotations mounts.datalayer.io/user and mounts.datalayer.io/policy={{ $service.name }}: use set_secret with that policy"
    # These options add a finalizer.
    - expression: >-
        object != null || (request.options.?propagationPolicy.orValue("Background") == "Background" &&
        !request.options.?orphanDependents.orValue(false))
      reason: Forbidden
      message: "the response to this deletion would contain the Secret's values: delete it with the propagation policy Background"
{{ include "node-mounts.policyBinding" (dict "root" $ "name" $name "actions" (list "Deny")) }}
{{- end }}
{{- end }}
