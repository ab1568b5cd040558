{{- if and .Values.admission.sandboxes.enabled (include "node-mounts.hasPolicies" .) }}
{{- $policy := .Values.admission.sandboxes }}
{{- $grant := include "node-mounts.grant" . }}
{{- $ready := include "node-mounts.ready" . }}
{{- $label := include "node-mounts.label" . }}
# agent-sandbox copies annotations and labels from these objects onto Pods that run, with its own account: whoever may
# create a SandboxClaim could mount any folder of the shared claim. Without agent-sandbox nothing is ever matched.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-sandboxes
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.sandboxConstraints" . | nindent 4 }}
  # No variables: one that held an optional would let everything pass. The label belongs into a template's Pods.
  validations:
    {{- range $field, $keys := dict
      "spec.additionalPodMetadata.annotations" (list $grant $ready)
      "spec.additionalPodMetadata.labels" (list $label)
      "spec.podTemplate.metadata.annotations" (list $grant $ready) }}
    {{- range $key := $keys }}
    {{- $value := printf "%s[?%s]" (replace "." ".?" $field) (toJson $key) }}
    # What was there before must not keep a finalizer from being taken off.
    - expression: >-
        !dyn(object).?{{ $value }}.hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?{{ $value }} == dyn(object).?{{ $value }})
      reason: Forbidden
      message: {{ printf "%s of %s would be copied onto a running Pod, and whoever writes it there mounts folders of the shared claim: take it out, and let a writer of grants grant to the Pod" $key $field | toJson }}
    {{- end }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" . "name" "sandboxes" "actions" $policy.actions) }}
{{- end }}
