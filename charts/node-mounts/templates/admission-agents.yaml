{{- if and .Values.admission.agents.enabled (include "node-mounts.hasPolicies" .) }}
{{- $policy := .Values.admission.agents }}
# Whose container is the agent's is root on the node, and a sandbox's account may patch and delete Pods:
# in a namespace that both have, or with a role that reaches further, those of this release too.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-agents
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}
    resourceRules:
      # Every subresource: exec, attach and ephemeralcontainers lead inside.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE, DELETE, CONNECT]
        resources: [pods, pods/*]
  matchConditions:
    - name: comes-from-a-sandbox
      expression: >-
        request.userInfo.username.startsWith("system:serviceaccount:") &&
        request.userInfo.username.split(":")[3] in {{ toJson .Values.admission.grants.runtimeServiceAccounts }}
    # A request to run a command carries no Pod but its name; one to delete all is judged for each Pod, without a name.
    - name: is-about-a-pod-of-the-release
      expression: >-
        request.?name.orValue(oldObject == null ? "" : oldObject.metadata.name).startsWith({{ printf "%s-" (include "node-mounts.fullname" .) | toJson }})
  validations:
    - expression: "false"
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not touch " + request.?name.orValue("its Pods") + ": the agents of node-mounts are root on their nodes, and Pods named {{ include "node-mounts.fullname" . }}-* are theirs. Use another account, or another name for your Pod."
{{ include "node-mounts.policyBinding" (dict "root" . "name" "agents" "actions" $policy.actions) }}
{{- end }}
