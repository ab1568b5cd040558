{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.controller.enabled }}
{{- $fullname := include "node-mounts.fullname" . }}
# The controllers cache every object. Like the policy for authors, this one covers all namespaces.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $fullname }}-sizes
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  variables:
    - name: spec
      expression: dyn(object).spec
    - name: byAuthor
      expression: variables.spec.?author.?name.orValue("") == request.userInfo.username
    - name: limit
      expression: "variables.byAuthor ? 8 : 128"
    # Formatting measures every field, present and future. An author's groups depend on their identity provider.
    - name: groupBytes
      expression: size(bytes("%s".format([variables.spec.?author.?groups.orValue([])])))
    - name: metadataBytes
      expression: size(bytes("%s".format([dyn(object).metadata])))
    - name: hasData
      expression: request.resource.resource in ["workspaces", "mountsnapshots"]
    # A purge needs an annotation and a finalizer, for which no earlier write may use up the room. The owner can fill the
    # first reserve too, so the workspace controllers and cluster administrators, who have this right, get a second one.
    - name: reserve
      expression: >-
        !variables.hasData || oldObject == null ? 0 :
        authorizer.group("mounts.datalayer.io").resource("workspaces").subresource("status").check("update").allowed() ? 16384 :
        object.metadata.?annotations[?"mounts.datalayer.io/purge"].orValue("") == dyn(object).metadata.uid ? 8192 : 0
    - name: metadataLimit
      expression: variables.limit * 4096 + 2 * variables.groupBytes
    - name: annotationBytes
      expression: size(bytes("%s".format([dyn(object).metadata.?annotations.orValue({})])))
  validations:
    - expression: >-
        (oldObject != null && variables.spec == dyn(oldObject).spec) ||
        size(bytes("%s".format([variables.spec]))) - variables.groupBytes <= variables.limit * 1024
      reason: Forbidden
      messageExpression: >-
        "the spec is too large: it may have about " + string(variables.limit) + " KiB, so divide the mounts among several objects"
    - expression: >-
        !variables.byAuthor || (oldObject != null && variables.spec.author == dyn(oldObject).spec.?author.orValue(null)) ||
        size(variables.spec.author.?groups.orValue([])) <= size(request.userInfo.?groups.orValue([]))
      reason: Forbidden
      message: "spec.author.groups is too large: list only groups that `kubectl auth whoami` shows, and each once"
    # kubectl apply repeats the spec in an annotation, and the managed fields repeat its keys.
    - expression: >-
        variables.metadataBytes <= variables.metadataLimit || variables.metadataBytes <= variables.metadataLimit + variables.reserve ||
        (oldObject != null && variables.metadataBytes <= size(bytes("%s".format([dyn(oldObject).metadata]))))
      reason: Forbidden
      messageExpression: >-
        "the metadata is too large: labels, annotations, owners and managed fields may have about " + string(variables.limit * 4) + " KiB together"
    # The API server accepts 256 KiB of annotations, which must include the reserves.
    - expression: >-
        !variables.hasData || variables.annotationBytes <= 240 * 1024 || variables.annotationBytes <= 240 * 1024 + variables.reserve ||
        (oldObject != null && variables.annotationBytes <= size(bytes("%s".format([dyn(oldObject).metadata.?annotations.orValue({})]))))
      reason: Forbidden
      message: "the annotations are too large: they may have about 240 KiB together"
    # At a depth of 1,000, Python cannot decode an object, nor any list that has it. Those of our kinds have six levels.
    - expression: >-
        dyn(object).metadata.?managedFields.orValue([]).all(m,
        !has(m.fieldsV1) || {{ include "node-mounts.hasDepth" (dict "at" "m.fieldsV1" "depth" 8) }})
      reason: Forbidden
      message: "metadata.managedFields is nested too deeply: leave it to the API server"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "sizes" "actions" (list "Deny")) }}
---
# The controller counts the objects of each namespace, and writes a MountRestriction while a limit is reached there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $fullname }}-counts
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  # With Fail, every request would fail until the API server has discovered the CRD, which takes up to 30 seconds.
  failurePolicy: Ignore
  paramKind:
    apiVersion: mounts.datalayer.io/v1alpha1
    kind: MountRestriction
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  matchConditions:
    - name: is-in-the-restricted-namespace
      expression: params.metadata.name == request.namespace
    # A sandbox's $HOME counts as one with its workdir, which may be the last object that fits.
    - name: is-not-a-home-from-the-controller
      expression: '!has(dyn(object).spec.homeOf) || !authorizer.group("mounts.datalayer.io").resource("mountpolicies").check("provision").allowed()'
  variables:
    - name: spec
      expression: dyn(object).spec
    - name: policy
      expression: variables.spec.?policy.orValue("default")
    - name: isAuthor
      expression: has(variables.spec.author)
    - name: user
      expression: 'variables.isAuthor ? variables.spec.author.name : variables.spec.?user.orValue("")'
    - name: counted
      expression: params.?users.orValue([]).filter(u, u.author == variables.isAuthor && u.name == variables.user)
    # "*" is the last.
    - name: limits
      expression: params.?objectLimits.orValue([]).filter(l, l.policy == variables.policy || l.policy == "*")
  validations:
    - expression: "!variables.isAuthor || !has(params.allAuthors)"
      reason: Forbidden
      messageExpression: string(params.allAuthors)
    - expression: size(variables.counted) == 0 || size(variables.limits) == 0 || variables.counted[0].objects < variables.limits[0].objects
      reason: Forbidden
      messageExpression: >-
        string(variables.user) + " uses " + string(variables.counted[0].objects) + " of the " + string(variables.limits[0].objects) + " that limits.objects of the MountPolicy " + variables.policy + " allows in this namespace: delete MountBindings, MountSnapshots or Workspaces"
{{- $restrictions := "  paramRef:\n    selector: {}\n    parameterNotFoundAction: Allow" }}
{{ include "node-mounts.policyBinding" (dict "root" . "name" "counts" "actions" (list "Deny")) }}
{{ $restrictions }}
---
# The same for the Secrets of bridges. The policy {{ $fullname }}-bridge-secrets requires their label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $fullname }}-secret-counts
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  paramKind:
    apiVersion: mounts.datalayer.io/v1alpha1
    kind: MountRestriction
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    objectSelector:
      matchExpressions:
        - {key: mounts.datalayer.io/bridge, operator: Exists}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [secrets]
  matchConditions:
    - name: is-in-the-restricted-namespace
      expression: params.metadata.name == request.namespace
  variables:
    - name: counted
      expression: params.?users.orValue([]).filter(u, u.author && u.name == request.userInfo.username)
  validations:
    - expression: "!has(params.allAuthors)"
      reason: Forbidden
      messageExpression: string(params.allAuthors)
    - expression: size(variables.counted) == 0 || variables.counted[0].bridgeSecrets < 32
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " has " + string(variables.counted[0].bridgeSecrets) + " Secrets of bridges in this namespace, and may have 32: end other shares; an unused Secret is deleted when it is five minutes old"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "secret-counts" "actions" (list "Deny")) }}
{{ $restrictions }}
---
# All verbs in a namespace include these. A status has what its object is charged, and the controllers cache it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $fullname }}-statuses
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [UPDATE]
        resources: [mountbindings/status, mountsnapshots/status, workspaces/status, mountexports/status]
  validations:
    # The last two rights are cluster-wide. The controllers of another release have them, and so does an administrator
    # who restores a backup.
    - expression: >-
        {{ include "node-mounts.isController" . }} ||
        request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace (include "node-mounts.workspaceController" .) | toJson }} ||
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").subresource("status").check("update").allowed() ||
        authorizer.group("mounts.datalayer.io").resource("workspaces").subresource("status").check("update").allowed()
      reason: Forbidden
      message: "only the controllers of node-mounts write the status of this object: change its spec instead"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "statuses" "actions" (list "Deny")) }}
{{- end }}
