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
---
# An admin of a served namespace may delete every Role in it. Without ours, the agents and the controller
# would see no revocation there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-roles
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    objectSelector:
      matchLabels:
        {{- include "node-mounts.selector" . | nindent 8 }}
    resourceRules:
      - apiGroups: [rbac.authorization.k8s.io]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [roles, rolebindings]
  validations:
    # An account that may delete this policy administers the release.
    - expression: >-
        has(namespaceObject.metadata.deletionTimestamp) ||
        authorizer.group("admissionregistration.k8s.io").resource("validatingadmissionpolicies").name("{{ include "node-mounts.fullname" . }}-roles").check("delete").allowed()
      reason: Forbidden
      message: "node-mounts needs this object to unmount what is revoked in this namespace: a cluster admin can remove the namespace from the chart's nodeMountGateway.namespaces"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "roles" "actions" $policy.actions) }}
{{- end }}
