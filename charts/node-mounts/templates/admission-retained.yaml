{{- include "node-mounts.resolveValues" . -}}
{{- /* Like the policy for authors, this one covers all namespaces and names no account of the release. */ -}}
{{- if .Values.controller.enabled }}
# Decides who may purge retained data, and who may let a namespace adopt the data of an earlier one.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-retained
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [retaineddata]
  variables:
    - name: updates
      expression: request.operation == "UPDATE"
    - name: data
      expression: dyn(oldObject).data
    - name: new
      expression: 'request.operation == "DELETE" ? {} : object.metadata.?annotations.orValue({})'
    - name: old
      expression: 'request.operation == "CREATE" ? {} : oldObject.metadata.?annotations.orValue({})'
    - name: changesPurge
      expression: variables.updates && variables.new[?"mounts.datalayer.io/purge"] != variables.old[?"mounts.datalayer.io/purge"]
    - name: changesAdoption
      expression: variables.updates && ["mounts.datalayer.io/adopt-into", "mounts.datalayer.io/stopped-cluster"].exists(key, variables.new[?key] != variables.old[?key])
    # In any other namespace, the owner's name may mean another user.
    - name: isOfThisNamespace
      expression: variables.data.namespace == request.namespace && variables.data.reason in ["Deleted", "ObjectMissing"]
    # The workspace controllers of all releases have this cluster-wide right.
    - name: isController
      expression: authorizer.group("mounts.datalayer.io").resource("workspaces").subresource("status").check("update").allowed()
    - name: mayManageAll
      expression: authorizer.group("mounts.datalayer.io").resource("retaineddata").check("manage").allowed()
    - name: mayManageHere
      expression: authorizer.group("mounts.datalayer.io").resource("retaineddata").namespace(request.namespace).check("manage").allowed()
    - name: isOwner
      expression: >-
        variables.data.owner.?author.orValue(false) ? variables.data.owner.user == request.userInfo.username :
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.data.owner.policy).check("delegate").allowed()
    - name: mayDelete
      expression: >-
        authorizer.group("mounts.datalayer.io").resource(variables.data.kind == "Workspace" ? "workspaces" : "mountsnapshots").namespace(request.namespace).name(variables.data.name).check("delete").allowed()
    - name: mayPurge
      expression: >-
        variables.mayManageAll || (variables.isOfThisNamespace && (variables.mayManageHere || (variables.isOwner && variables.mayDelete)))
    # A purge is requested by a write, for which no earlier write may use up the room.
    - name: metadataLimit
      expression: 'variables.new[?"mounts.datalayer.io/purge"].orValue("") == dyn(object).metadata.uid ? 12288 : 8192'
    - name: isKubernetes
      expression: >-
        request.userInfo.username in ["system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]
  validations:
    - expression: request.operation != "CREATE" || (size(variables.new) == 0 && variables.isController)
      reason: Forbidden
      message: "only the workspace controller of node-mounts creates a RetainedData, from the store: leave it out of backups and manifests"
    - expression: request.operation != "DELETE" || variables.isKubernetes || variables.isController
      reason: Forbidden
      message: "deleting a RetainedData would purge nothing: run `node-mounts retained purge`, or set its annotation mounts.datalayer.io/purge to its UID"
    - expression: >-
        !variables.updates || variables.isController || (dyn(object).data == variables.data &&
        ["labels", "finalizers", "ownerReferences"].all(f, dyn(object).metadata[?f] == dyn(oldObject).metadata[?f]) &&
        size(bytes("%s".format([dyn(object).metadata]))) <= variables.metadataLimit &&
        dyn(object).metadata.?managedFields.orValue([]).all(m,
        !has(m.fieldsV1) || {{ include "node-mounts.hasDepth" (dict "at" "m.fieldsV1" "depth" 8) }}))
      reason: Forbidden
      message: "only the workspace controller of node-mounts changes a RetainedData: set only its annotation mounts.datalayer.io/purge"
    # These fields decide who may purge. The controller ignores a request unless they match the store, so it is enough that
    # they cannot be forged for the request and corrected afterwards.
    - expression: >-
        !variables.updates ||
        (["kind", "namespace", "namespaceUID", "name", "storeID", "owner"].all(f, dyn(object).data[?f] == variables.data[?f]) &&
        (dyn(object).data.reason == "Unreadable") == (variables.data.reason == "Unreadable") &&
        (variables.data.namespace == request.namespace && dyn(object).data.reason in ["Deleted", "ObjectMissing"]) == variables.isOfThisNamespace)
      reason: Forbidden
      message: "a RetainedData cannot change whose data it shows: the workspace controller of node-mounts replaces one that is outdated"
    - expression: "!variables.changesAdoption || variables.mayManageAll"
      reason: Forbidden
      message: "only a cluster administrator may allow adoption: that needs the verb manage on retaineddata from a ClusterRoleBinding"
    # An account that may not purge the data may write nothing at all, not even managed fields.
    - expression: "!variables.updates || (variables.isController && !variables.changesPurge) || variables.mayPurge"
      reason: Forbidden
      messageExpression: >-
        "the data of " + string(variables.data.name) + " may be purged only by " + (variables.isOfThisNamespace ? "its owner, or by " : "") + "an administrator with the verb manage on retaineddata: ask one"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "retained" "actions" (list "Deny")) }}
{{- end }}
