{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.admission.grants.enabled }}
{{- $policy := .Values.admission.grants }}
{{- $writers := include "node-mounts.writers" . }}
{{- $maxEntries := 256 }}
{{- $grant := include "node-mounts.grant" . | toJson }}
{{- $ready := include "node-mounts.ready" . | toJson }}
{{- $discards := include "node-mounts.discards" . | toJson }}
{{- $snapshots := include "node-mounts.snapshots" . | toJson }}
{{- $charges := include "node-mounts.charges" . | toJson }}
{{- $label := include "node-mounts.label" . | toJson }}
{{- $saves := include "node-mounts.saveRequests" . | toJson }}
{{- $reports := include "node-mounts.workspaceReports" . | toJson }}
{{- $problems := include "node-mounts.holderProblems" . | toJson }}
{{- $isController := include "node-mounts.isController" . }}
{{- $workspaceController := printf "system:serviceaccount:%s:%s" .Release.Namespace (include "node-mounts.workspaceController" .) | toJson }}
# Restricts who may write the grant, the status, the annotations of discards, charges, snapshots, saves and
# holders, and the label.
# RBAC cannot distinguish between patches of a Pod, so without this policy any account that may patch
# Pods could mount any directory of the claim. That includes the agent of every node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-grants
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: grants-policy
  # For `node-mounts verify`.
  annotations:
    mounts.datalayer.io/trusted-users: {{ $writers | quote }}
    mounts.datalayer.io/trusted-groups: {{ toJson $policy.writerGroups | quote }}
spec:
  failurePolicy: Fail
  # All namespaces: during a rollout, old agents still serve a namespace that has been dropped.
  matchConstraints:
    resourceRules:
      # Annotations can also be written through pods/status, and a Binding's are copied to its Pod.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/status, pods/ephemeralcontainers, pods/resize, pods/binding, bindings]
  matchConditions:
    # Unrelated requests cost only this expression.
    - name: touches-a-grant-is-oversized-or-comes-from-an-agent
      expression: >-
        request.userInfo.username in [{{ include "node-mounts.agentUser" . | toJson }}, {{ $workspaceController }}] ||
        {{ $isController }} ||
        ((object.metadata.?labels[?{{ $label }}].hasValue() || object.metadata.?annotations[?{{ $grant }}].hasValue()) &&
        object.metadata.?labels.orValue({}).size() + object.metadata.?annotations.orValue({}).size() > {{ $maxEntries }}) ||
        (request.operation == "CREATE"
        ? object.metadata.?annotations[?{{ $grant }}].hasValue() || object.metadata.?annotations[?{{ $ready }}].hasValue() ||
        object.metadata.?annotations[?{{ $saves }}].hasValue() || object.metadata.?annotations[?{{ $reports }}].hasValue() ||
        object.metadata.?annotations[?{{ $problems }}].hasValue() || object.metadata.?annotations[?{{ $discards }}].hasValue() ||
        object.metadata.?annotations[?{{ $snapshots }}].hasValue() ||
        object.metadata.?annotations[?{{ $charges }}].hasValue() ||
        (request.kind.kind == "Binding" && object.metadata.?labels[?{{ $label }}].hasValue())
        : object.metadata.?annotations[?{{ $grant }}] != oldObject.metadata.?annotations[?{{ $grant }}] ||
        object.metadata.?annotations[?{{ $ready }}] != oldObject.metadata.?annotations[?{{ $ready }}] ||
        object.metadata.?annotations[?{{ $saves }}] != oldObject.metadata.?annotations[?{{ $saves }}] ||
        object.metadata.?annotations[?{{ $reports }}] != oldObject.metadata.?annotations[?{{ $reports }}] ||
        object.metadata.?annotations[?{{ $problems }}] != oldObject.metadata.?annotations[?{{ $problems }}] ||
        object.metadata.?annotations[?{{ $discards }}] != oldObject.metadata.?annotations[?{{ $discards }}] ||
        object.metadata.?annotations[?{{ $snapshots }}] != oldObject.metadata.?annotations[?{{ $snapshots }}] ||
        object.metadata.?annotations[?{{ $charges }}] != oldObject.metadata.?annotations[?{{ $charges }}] ||
        object.metadata.?labels[?{{ $label }}] != oldObject.metadata.?labels[?{{ $label }}])
  variables:
    - name: isAgent
      expression: request.userInfo.username == {{ include "node-mounts.agentUser" . | toJson }}
    - name: isWorkspaceController
      expression: request.userInfo.username == {{ $workspaceController }}
    - name: isRuntime
      expression: >-
        request.userInfo.username.startsWith("system:serviceaccount:") &&
        request.userInfo.username.split(":")[3] in {{ toJson $policy.runtimeServiceAccounts }}
    - name: groups
      expression: request.userInfo.?groups.orValue([])
    # A service account with all rights is often a controller that copies annotations from its
    # users' objects onto Pods, so it must be listed explicitly.
    - name: isAdmin
      expression: >-
        !request.userInfo.username.startsWith("system:serviceaccount:") &&
        authorizer.group("*").resource("*").check("*").allowed()
    - name: isWriter
      expression: >-
        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in {{ $writers }} ||
        variables.groups.exists(g, g in {{ toJson $policy.writerGroups }}) || variables.isAdmin)
    - name: creates
      expression: request.operation == "CREATE"
    - name: oldAnnotations
      expression: "variables.creates ? {} : oldObject.metadata.?annotations.orValue({})"
    - name: newAnnotations
      expression: "object.metadata.?annotations.orValue({})"
    - name: oldLabels
      expression: "variables.creates ? {} : oldObject.metadata.?labels.orValue({})"
    - name: newLabels
      expression: "object.metadata.?labels.orValue({})"
    - name: patchesPod
      expression: request.operation == "UPDATE" && request.?subResource.orValue("") == ""
    # The annotations that the agent, the workspace controller, or else the controller may change.
    - name: ownKeys
      expression: >-
        variables.isAgent ? [{{ $ready }}, {{ $reports }}, "mounts.datalayer.io/holder-digest"] :
        variables.isWorkspaceController ? [{{ $saves }}] :
        [{{ $grant }}, {{ $ready }}, {{ $discards }}, {{ $snapshots }}, {{ $charges }}, {{ $problems }}, "mounts.datalayer.io/holder-tag-expired", "contents.datalayer.io/attachments"]
    # Admission cannot tell what a mutating webhook has added to a request, and no webhook may block a revocation.
    - name: revokes
      expression: >-
        ({{ $isController }}) &&
        variables.newAnnotations[?{{ $grant }}].orValue("").size() < variables.oldAnnotations[?{{ $grant }}].orValue("").size()
    - name: changesOnlyOwnKeys
      expression: >-
        dyn(object).spec == dyn(oldObject).spec &&
        (variables.newLabels == variables.oldLabels ||
        variables.revokes && variables.oldLabels.all(k, variables.oldLabels[?k] == variables.newLabels[?k])) &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        object.metadata.?generateName == oldObject.metadata.?generateName &&
        variables.newAnnotations.all(k, k in variables.ownKeys || variables.oldAnnotations[?k] == variables.newAnnotations[?k] || variables.revokes) &&
        variables.oldAnnotations.all(k, k in variables.ownKeys || k in variables.newAnnotations)
    # The node that the agent's token is bound to.
    - name: node
      expression: request.userInfo.?extra[?"authentication.kubernetes.io/node-name"].orValue([""])[0]
  validations:
    # Tens of thousands of entries would exhaust the controller's memory and make the agent's
    # patches time out in this policy.
    - expression: >-
        variables.newLabels.size() + variables.newAnnotations.size() <= {{ $maxEntries }} ||
        variables.newLabels.size() + variables.newAnnotations.size() <= variables.oldLabels.size() + variables.oldAnnotations.size() ||
        variables.isAgent || variables.isWorkspaceController || variables.isWriter
      reason: Forbidden
      message: "a Pod that receives mounts may have at most {{ $maxEntries }} labels and annotations together: remove some"
    - expression: >-
        variables.isAgent || variables.isWriter ||
        variables.newAnnotations[?{{ $grant }}] == variables.oldAnnotations[?{{ $grant }}]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.grant" . }}: it can mount any directory of the shared volume. Use an account that may write grants, or add this one to the chart's admission.grants.writers."
    - expression: >-
        variables.isWriter || variables.newAnnotations[?{{ $discards }}] == variables.oldAnnotations[?{{ $discards }}]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.discards" . }}: it deletes writable copies. Use an account that may write grants, or a MountBinding."
    - expression: >-
        variables.isWriter || variables.newAnnotations[?{{ $snapshots }}] == variables.oldAnnotations[?{{ $snapshots }}]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.snapshots" . }}: it decides which snapshots the Pod may copy. Leave it to the controller."
    - expression: >-
        variables.isWriter || variables.newAnnotations[?{{ $charges }}] == variables.oldAnnotations[?{{ $charges }}]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.charges" . }}: it counts against users' limits. Leave it to the controller."
    - expression: >-
        variables.isAgent || variables.isWriter || (variables.creates && request.kind.kind == "Pod") ||
        variables.newLabels[?{{ $label }}] == variables.oldLabels[?{{ $label }}]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not change the label {{ include "node-mounts.label" . }}: it marks the Pod as able to receive mounts. Create the Pod with it, or use an account that may write grants."
    # A grant writer may remove the stale status together with its grant.
    - expression: >-
        variables.isAgent || variables.newAnnotations[?{{ $ready }}] == variables.oldAnnotations[?{{ $ready }}] ||
        (variables.isWriter && !variables.newAnnotations[?{{ $ready }}].hasValue())
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.ready" . }}: only the agent of the Pod's node reports the status. Omit the annotation; accounts that may write grants may also remove it."
    - expression: >-
        variables.isWorkspaceController || variables.newAnnotations[?{{ $saves }}] == variables.oldAnnotations[?{{ $saves }}]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.saveRequests" . }}: only the workspace controller requests saves. Leave the annotation unchanged, and raise the Workspace's spec.saveRequest."
    - expression: >-
        variables.isAgent || variables.newAnnotations[?{{ $reports }}] == variables.oldAnnotations[?{{ $reports }}]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.workspaceReports" . }}: only the agent of the Pod's node reports on workspaces. Omit the annotation, or leave it unchanged."
    - expression: >-
        {{ $isController }} ||
        variables.newAnnotations[?{{ $problems }}] == variables.oldAnnotations[?{{ $problems }}] ||
        (variables.isWriter && !variables.newAnnotations[?{{ $problems }}].hasValue())
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write {{ include "node-mounts.holderProblems" . }}: only the controller reports on holders. Omit the annotation, or leave it unchanged."
    - expression: >-
        !variables.isWorkspaceController || (variables.patchesPod && variables.changesOnlyOwnKeys)
      reason: Forbidden
      message: "the workspace controller of node-mounts may change {{ include "node-mounts.saveRequests" . }} of an existing Pod and nothing else: this request needs another account"
    # The policy holder-spec confines the Pods that it creates.
    - expression: >-
        !({{ $isController }}) || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
      reason: Forbidden
      message: "the controller of node-mounts may change only its own annotations of a Pod: this request needs another account, and a webhook must not add to the controller's"
    - expression: >-
        !variables.isAgent || variables.patchesPod
      reason: Forbidden
      message: "an agent of node-mounts may only patch existing Pods: this request needs another account"
    - expression: >-
        !variables.isAgent || variables.creates || variables.changesOnlyOwnKeys
      reason: Forbidden
      message: "an agent of node-mounts may change {{ include "node-mounts.ready" . }}, {{ include "node-mounts.workspaceReports" . }}, a holder's digest and nothing else: this request needs another account"
    - expression: >-
        !variables.isAgent || variables.creates ||
        (variables.node != "" && variables.node == dyn(oldObject).spec.?nodeName.orValue(""))
      reason: Forbidden
      messageExpression: >-
        "an agent of node-mounts may only report on Pods of its own node: the Pod is on " + dyn(oldObject).spec.?nodeName.orValue("no node") + ", the token " + (variables.node == "" ? "names no node (it must be a Pod's own token, Kubernetes 1.30 or newer)" : "belongs to " + variables.node)
  # Marks the request in the API server's audit log, which records the user. The grant itself is
  # omitted, because an invalid source may contain a password.
  auditAnnotations:
    - key: grant-changed
      valueExpression: >-
        variables.newAnnotations[?{{ $grant }}] == variables.oldAnnotations[?{{ $grant }}] ? "" : "true"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "grants" "actions" $policy.actions) }}
---
# These subresources store metadata without all the validation of a Pod. With an invalid value, the API server would
# refuse every later write to that Pod, including a revocation.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-subresources
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods/status, pods/binding, bindings]
  variables:
    - name: isBinding
      expression: request.kind.kind == "Binding"
  validations:
    # The labels, annotations and finalizers that pods/status changes are validated.
    - expression: >-
        variables.isBinding ||
        (!oldObject.metadata.?labels[?{{ $label }}].hasValue() && !oldObject.metadata.?annotations[?{{ $grant }}].hasValue()) ||
        object.metadata.?generateName == oldObject.metadata.?generateName
      reason: Forbidden
      message: "pods/status may not change the generateName of a Pod that receives mounts: update the Pod itself"
    # A Binding does not show its Pod. Schedulers may bind in all namespaces. The API server adds a node's topology.
    - expression: >-
        !variables.isBinding ||
        (size(object.metadata.?annotations.orValue({})) == 0 && object.metadata.?labels.orValue({}).all(key,
        key in ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"] &&
        object.metadata.labels[key].matches("^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$"))) ||
        authorizer.group("").resource(request.resource.resource).subresource(request.?subResource.orValue("")).check("create").allowed()
      reason: Forbidden
      message: "in a namespace whose Pods receive mounts, only an account that may bind Pods in all namespaces may add labels or annotations to a Binding: omit them"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "subresources" "actions" $policy.actions) }}
{{- end }}
