{{- include "node-mounts.resolveValues" . -}}
{{- if and .Values.admission.sandboxes.enabled (include "node-mounts.hasPolicies" .) }}
{{- $policy := .Values.admission.sandboxes }}
{{- $annotations := list (include "node-mounts.grant" .) (include "node-mounts.ready" .) (include "node-mounts.saveRequests" .) (include "node-mounts.workspaceReports" .) (include "node-mounts.holderProblems" .) (include "node-mounts.discards" .) (include "node-mounts.snapshots" .) (include "node-mounts.charges" .) }}
{{- $label := include "node-mounts.label" . }}
# agent-sandbox copies annotations and labels from these objects onto running Pods with its own
# service account, so any account that may create a SandboxClaim could mount any directory of the
# claim. Without agent-sandbox, this policy matches nothing.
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
  # No variables: a variable that holds an optional makes every validation pass. The gateway label
  # is allowed in a podTemplate.
  validations:
    {{- range $field, $keys := dict
      "spec.additionalPodMetadata.annotations" $annotations
      "spec.additionalPodMetadata.labels" (list $label)
      "spec.podTemplate.metadata.annotations" $annotations }}
    {{- range $key := $keys }}
    {{- $value := printf "%s[?%s]" (replace "." ".?" $field) (toJson $key) }}
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?{{ $value }}.hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?{{ $value }} == dyn(object).?{{ $value }})
      reason: Forbidden
      message: {{ printf "%s of %s would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod" $key $field | toJson }}
    {{- end }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" . "name" "sandboxes" "actions" $policy.actions) }}
{{- end }}
