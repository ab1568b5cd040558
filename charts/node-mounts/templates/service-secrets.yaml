{{- include "node-mounts.resolveValues" . -}}
{{- range $service := include "node-mounts.services" . | fromJsonArray }}
{{- with $patterns := include "node-mounts.writableSecrets" . | fromJsonArray }}
{{- $name := print "secrets-of-" $service.name }}
{{- /* A service chooses its users' names, so it could reach every name with this prefix and suffix anyway. */}}
{{- $regexps := list }}
{{- range $patterns }}
{{- $regexps = append $regexps (. | replace "." "[.]" | replace "$(user)" ".+") }}
{{- end }}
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
      expression: request.userInfo.username == "system:serviceaccount:{{ $service.namespace }}:{{ $service.name }}"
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
