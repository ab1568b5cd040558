{{- include "node-mounts.resolveValues" . -}}
{{- /*
MountBinding sources refer to controller.labels, so the account that sets such a label chooses whose home folder a
Pod gets. These policies cannot be disabled: a label set while they were off would be trusted later.
*/ -}}
{{- with $labels := .Values.controller.labels }}
{{- $gateway := include "node-mounts.label" $ | toJson }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" $ }}-labels
  labels:
    {{- include "node-mounts.labels" $ | nindent 4 }}
    app.kubernetes.io/component: labels-policy
  # For `node-mounts verify`.
  annotations:
    mounts.datalayer.io/trusted-users: {{ include "node-mounts.labelWriters" $ | quote }}
    mounts.datalayer.io/trusted-groups: "[]"
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" $ | nindent 4 }}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/status, pods/ephemeralcontainers, pods/resize, pods/binding, bindings]
  matchConditions:
    # The controller ignores other Pods, such as those of a second hub. A Binding's labels are copied to its Pod.
    - name: has-the-gateway-label-or-is-a-binding
      expression: >-
        request.kind.kind == "Binding" || object.metadata.?labels[?{{ $gateway }}].hasValue() ||
        (request.operation == "UPDATE" && oldObject.metadata.?labels[?{{ $gateway }}].hasValue())
  variables:
    - name: new
      expression: object.metadata.?labels.orValue({})
    - name: old
      expression: 'request.operation == "CREATE" ? {} : oldObject.metadata.?labels.orValue({})'
    # Whether the request creates the Pod, or this policy has seen its labels before.
    - name: guarded
      expression: 'request.operation == "CREATE" ? request.kind.kind == "Pod" : {{ $gateway }} in variables.old'
  validations:
    {{- range $key, $accounts := $labels }}
    {{- $k := toJson $key }}
    - expression: >-
        !({{ $k }} in variables.new) || {{ $k }} in variables.old || request.userInfo.username in {{ toJson $accounts }}
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + {{ printf " may not set the label %s: it selects whose folders a Pod gets. Add the account to the chart's controller.labels, or omit the label." $key | toJson }}
    - expression: >-
        !({{ $k }} in variables.old) || variables.new[?{{ $k }}] == variables.old[?{{ $k }}]
      reason: Forbidden
      message: {{ printf "the label %s can be neither changed nor removed: the Pod's processes would have access to the folders of two users. Create another Pod." $key | toJson }}
    - expression: >-
        !({{ $k }} in variables.new) || variables.guarded
      reason: Forbidden
      message: {{ printf "the label %s can be set only on a Pod that already has the gateway label, or is created with it." $key | toJson }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" $ "name" "labels" "actions" (list "Deny")) }}
---
# agent-sandbox copies labels from these objects onto Pods with its own service account, which the
# policy above has to trust.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" $ }}-sandbox-labels
  labels:
    {{- include "node-mounts.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- $constraints := include "node-mounts.sandboxConstraints" $ | fromYaml }}
    {{- $bindings := dict "apiGroups" (list "mounts.datalayer.io") "apiVersions" (list "*") "operations" (list "CREATE" "UPDATE") "resources" (list "mountbindings") }}
    {{- toYaml (set $constraints "resourceRules" (append $constraints.resourceRules $bindings)) | nindent 4 }}
  matchConditions:
    # It copies the labels of a MountBinding, which this policy has checked.
    - name: is-not-from-the-controller
      expression: {{ printf "!(%s)" (include "node-mounts.isController" $) | quote }}
  # No variables: a variable that holds an optional makes every validation pass.
  validations:
    {{- range $key, $accounts := $labels }}
    {{- range $field := list "spec.additionalPodMetadata.labels" "spec.podTemplate.metadata.labels" "spec.sandbox.podLabels" }}
    {{- $value := printf "%s[?%s]" (replace "." ".?" $field) (toJson $key) }}
    - expression: >-
        !dyn(object).?{{ $value }}.hasValue() || request.userInfo.username in {{ toJson $accounts }} ||
        (request.operation == "UPDATE" && dyn(oldObject).?{{ $value }} == dyn(object).?{{ $value }})
      reason: Forbidden
      message: {{ printf "%s of %s would be copied onto a Pod, and selects whose folders it gets: add the account to the chart's controller.labels, or omit the label" $key $field | toJson }}
    # A template or a MountBinding only affects Pods that are created later.
    - expression: >-
        request.operation == "CREATE" || request.resource.resource in ["sandboxtemplates", "mountbindings"] ||
        !dyn(oldObject).?{{ $value }}.hasValue() || dyn(oldObject).?{{ $value }} == dyn(object).?{{ $value }}
      reason: Forbidden
      message: {{ printf "%s of %s can be neither changed nor removed: the sandbox would have access to the folders of two users. Create another sandbox" $key $field | toJson }}
    {{- end }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" $ "name" "sandbox-labels" "actions" (list "Deny")) }}
{{- end }}
