{{- include "node-mounts.resolveValues" . -}}
{{- /*
Both policies cover all namespaces and name no account of the release. An object is thus checked even if its namespace
is served only later, and the policies of two releases agree.

A check of the authorizer costs over a third of an expression's budget, so each has a variable of its own. Variables
are evaluated only when they are needed.
*/ -}}
{{- if .Values.controller.enabled }}
# Decides who may use a MountPolicy, and in whose name. The controller decides what the policy allows.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-authors
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: authors-policy
  # For `node-mounts verify`: the accounts that may use the default MountPolicy.
  annotations:
    mounts.datalayer.io/trusted-users: {{ include "node-mounts.writers" . | quote }}
    mounts.datalayer.io/trusted-groups: {{ toJson .Values.admission.grants.writerGroups | quote }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  matchConditions:
    # The controller writes Workspaces for the templates in MountBindings, and labels and deletes sandboxes. This policy has
    # checked those MountBindings. Like delegate, its verb counts only from a ClusterRoleBinding.
    - name: is-not-from-the-controller
      expression: >-
        (request.resource.resource != "workspaces" && !(oldObject != null && has(dyn(oldObject).spec.sandbox) &&
        (object == null || dyn(object).spec == dyn(oldObject).spec))) ||
        !request.userInfo.username.startsWith("system:serviceaccount:") ||
        !authorizer.group("mounts.datalayer.io").resource("mountpolicies").check("provision").allowed()
    # With this dry run, which stores nothing, a client asks whether the policy "no-store" applies. The API server reports
    # only one policy's refusal.
    - name: is-not-the-check-for-a-store
      expression: '!(request.dryRun && request.operation == "CREATE" && request.resource.resource == "workspaces" && object.metadata.name == "store-check")'
  variables:
    - name: requester
      expression: request.userInfo.username
    - name: creates
      expression: request.operation == "CREATE"
    - name: spec
      expression: dyn(object).spec
    - name: oldSpec
      expression: dyn(oldObject).spec
    # The workspace controller does that after a save. It needs the right to change the object, but none on its policy.
    - name: onlyRemovesNote
      expression: >-
        has(variables.oldSpec.saveNote) && !has(variables.spec.saveNote) && size(variables.spec) == size(variables.oldSpec) - 1 &&
        variables.spec.all(field, variables.spec[?field] == variables.oldSpec[?field])
    - name: writesSpec
      expression: variables.creates || (request.operation == "UPDATE" && variables.spec != variables.oldSpec && !variables.onlyRemovesNote)
    - name: policy
      expression: variables.spec.?policy.orValue("default")
    - name: oldPolicy
      expression: variables.oldSpec.?policy.orValue("default")
    # Only a MountBinding names Pods. The controller checks whose a Workspace is.
    - name: namesPods
      expression: has(variables.spec.pods)
    # Empty unless the object is pinned to one Pod.
    - name: pod
      expression: >-
        has(variables.spec.pods.uid) ? variables.spec.pods.?name.orValue("") : ""
    # Without a namespace, so that only a ClusterRoleBinding counts: all verbs in one namespace would otherwise give
    # every user's home folder. It must match policy.Right.
    - name: mayDelegate
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.policy).check("delegate").allowed()
    - name: mayDelegateOld
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.oldPolicy).check("delegate").allowed()
    - name: mayUse
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").namespace(variables.policy == "default" ? "" : request.namespace).name(variables.policy).check("use").allowed()
    - name: mayExec
      expression: >-
        authorizer.group("").resource("pods").subresource("exec").namespace(request.namespace).name(variables.pod).check("create").allowed()
    # A deletecollection request is evaluated for each object, and has no name.
    - name: mayManage
      expression: >-
        authorizer.group("mounts.datalayer.io").resource(request.resource.resource).namespace(request.namespace).name(oldObject.metadata.name).check("manage").allowed()
    - name: mayDelete
      expression: >-
        authorizer.group("mounts.datalayer.io").resource(request.resource.resource).namespace(request.namespace).name(object.metadata.name).check("delete").allowed()
    # A backup tool restores objects in the names of their authors. With this right it could also act as them.
    - name: mayImpersonate
      expression: authorizer.group("").resource("users").check("impersonate").allowed()
    - name: hasData
      expression: request.resource.resource in ["workspaces", "mountsnapshots"]
    - name: mayBeRestored
      expression: >-
        variables.creates && variables.hasData &&
        (request.resource.resource == "workspaces" || object.metadata.?annotations[?"mounts.datalayer.io/store-id"].hasValue())
    - name: finalizers
      expression: object.metadata.?finalizers.orValue([])
    - name: oldFinalizers
      expression: "variables.creates ? [] : oldObject.metadata.?finalizers.orValue([])"
    # The workspace controller removes these. A manifest from `kubectl get` has them, and a purge adds its own.
    - name: addsOnlyOurFinalizers
      expression: >-
        variables.hasData && variables.oldFinalizers.all(f, f in variables.finalizers) &&
        variables.finalizers.all(f, f in variables.oldFinalizers || f == "mounts.datalayer.io/purge" ||
        (f == "mounts.datalayer.io/in-use" && variables.creates && request.resource.resource == "workspaces"))
    - name: requestsPurge
      expression: >-
        variables.hasData && request.operation == "UPDATE" && object.metadata.?annotations[?"mounts.datalayer.io/purge"].hasValue() &&
        object.metadata.?annotations[?"mounts.datalayer.io/purge"] != oldObject.metadata.?annotations[?"mounts.datalayer.io/purge"]
    - name: setsIdleTTL
      expression: >-
        variables.writesSpec && has(variables.spec.idleTTLSeconds) &&
        (variables.creates || variables.spec.?idleTTLSeconds != variables.oldSpec.?idleTTLSeconds)
    - name: templatedMounts
      expression: variables.spec.?mounts.orValue([]).filter(m, m.?workspace.?template.hasValue())
    # The Workspaces and MountSnapshots that the request can create or change. generateName has been applied by now.
    - name: writtenNames
      expression: "variables.hasData ? [object.metadata.name] : variables.templatedMounts.map(m, m.workspace.name)"
    # The names of a service's users start with this and a hash of the user (docs/reference/workspaces.md).
    - name: policyPrefix
      expression: '"u--" + string(variables.policy) + "."'
    {{- range $verb := list "create" "patch" "delete" }}
    - name: may{{ title $verb }}Workspaces
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("workspaces").namespace(request.namespace).check("{{ $verb }}").allowed()
    {{- end }}
    - name: isSandbox
      expression: has(variables.spec.sandbox)
    - name: writesSandbox
      expression: variables.writesSpec && variables.isSandbox && (variables.creates || variables.spec.sandbox != variables.oldSpec.sandbox)
    - name: mayClaim
      expression: >-
        authorizer.group("extensions.agents.x-k8s.io").resource("sandboxclaims").namespace(request.namespace).check("create").allowed()
    - name: isAsleep
      expression: request.resource.resource == "mountbindings" && object.metadata.?labels[?"mounts.datalayer.io/asleep"].hasValue()
    - name: wasAsleep
      expression: oldObject.metadata.?labels[?"mounts.datalayer.io/asleep"].hasValue()
    # The garbage collector and the namespace controller, with or without --use-service-account-credentials.
    - name: isKubernetes
      expression: >-
        variables.requester in ["system:serviceaccount:kube-system:generic-garbage-collector",
        "system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]
  validations:
    - expression: >-
        variables.creates || variables.isKubernetes || !has(variables.oldSpec.author) ||
        variables.oldSpec.author.name == variables.requester || variables.mayManage
      reason: Forbidden
      messageExpression: >-
        oldObject.metadata.name + " belongs to another user: only its author, or an administrator with the verb manage on " + request.resource.resource + ", may change or delete it"
    - expression: >-
        variables.creates || variables.isKubernetes || has(variables.oldSpec.author) || variables.mayDelegateOld || variables.mayManage
      reason: Forbidden
      messageExpression: >-
        oldObject.metadata.name + " belongs to a service: to change or delete it, you need the verb delegate on the MountPolicy " + variables.oldPolicy + " from a ClusterRoleBinding, or manage on " + request.resource.resource
    # A finalizer would block a deletion.
    - expression: >-
        request.operation == "DELETE" || variables.isKubernetes ||
        variables.finalizers == variables.oldFinalizers || variables.addsOnlyOurFinalizers ||
        (variables.creates ? variables.mayDelegate : variables.mayManage || variables.mayDelegateOld)
      reason: Forbidden
      message: "only a service or an administrator may change the finalizers of this object: leave them as they are"
    - expression: "!variables.requestsPurge || variables.mayDelete"
      reason: Forbidden
      messageExpression: >-
        "the annotation mounts.datalayer.io/purge needs the verb delete on " + request.resource.resource + ": ask an administrator for it"
    - expression: "!variables.setsIdleTTL || variables.mayDelete"
      reason: Forbidden
      message: "spec.idleTTLSeconds deletes the Workspace, and so needs the verb delete on workspaces: ask an administrator for it"
    - expression: "!variables.writesSpec || variables.mayDelegate || variables.mayUse"
      reason: Forbidden
      messageExpression: >-
        variables.requester + " may not use the MountPolicy " + variables.policy + " in the namespace " + request.namespace + ": name one that `node-mounts can-i` lists, or ask an administrator for the verb use or delegate on it. A RoleBinding gives neither delegate nor the policy default: those need a ClusterRoleBinding"
    - expression: "!variables.writesSpec || variables.mayDelegate || has(variables.spec.author)"
      reason: Forbidden
      messageExpression: >-
        "spec.author is required without the verb delegate on the MountPolicy " + variables.policy + " from a ClusterRoleBinding: set spec.author.name to " + variables.requester + " and spec.author.groups to your groups, or use `node-mounts grant`"
    # An administrator's change keeps the author, whose rights the controller still rechecks.
    - expression: >-
        !variables.writesSpec || !has(variables.spec.author) ||
        (variables.spec.author.name == variables.requester &&
        variables.spec.author.?groups.orValue([]).all(g, g in request.userInfo.?groups.orValue([]))) ||
        (!variables.creates && variables.spec.?author == variables.oldSpec.?author && variables.mayManage && variables.mayDelegate) ||
        (variables.mayBeRestored && variables.mayDelegate && variables.mayImpersonate)
      reason: Forbidden
      messageExpression: >-
        "spec.author must have the name " + variables.requester + " and only groups that `kubectl auth whoami` shows"
    - expression: "!variables.writesSpec || !variables.namesPods || variables.mayDelegate || ((variables.pod != '' || variables.isSandbox) && variables.mayExec)"
      reason: Forbidden
      messageExpression: >-
        variables.requester + " may only name one Pod, with its UID, that they may exec into: name your own Pod, or ask an administrator for create on its pods/exec"
    # A sandbox must allow nothing that the requester could not do with a claim and a Workspace.
    - expression: "!variables.writesSandbox || variables.mayClaim"
      reason: Forbidden
      message: "a sandbox needs the verb create on sandboxclaims in this namespace: ask an administrator for it"
    - expression: >-
        !variables.writesSandbox || !has(variables.spec.sandbox.end) ||
        !variables.spec.?mounts.orValue([]).exists(m, has(m.workspace)) || variables.mayDeleteWorkspaces
      reason: Forbidden
      message: "spec.sandbox.end purges temporary workspaces, and so needs the verb delete on workspaces: ask an administrator for it"
    - expression: >-
        !variables.creates || request.resource.resource != "mountbindings" || variables.isSandbox ||
        !object.metadata.name.matches("^workspace-[0-9a-f]{32}$")
      reason: Forbidden
      message: "this name is reserved for the sandbox of a workspace: choose another name"
    # No controller watches an object with this label, so it would escape all limits. A backup tool restores it.
    - expression: >-
        request.operation == "DELETE" || !variables.isAsleep ||
        (variables.isSandbox && (variables.creates ? variables.mayDelegate : variables.wasAsleep))
      reason: Forbidden
      message: "only the controller sets the label mounts.datalayer.io/asleep: to suspend a sandbox, remove spec.sandbox.awakeUntil"
    - expression: >-
        request.operation != "UPDATE" || !variables.isAsleep ||
        ["wakeRequest", "end"].all(f, variables.spec.sandbox[?f] == variables.oldSpec.sandbox[?f])
      reason: Forbidden
      message: "the controller does not see a sleeping sandbox: remove the label mounts.datalayer.io/asleep in the same write, or use `node-mounts sandbox`"
    - expression: >-
        !variables.writesSpec || variables.writtenNames.all(name, !name.startsWith("u--") ||
        (has(variables.spec.user) && !has(variables.spec.author) && name.startsWith(variables.policyPrefix) &&
        name.substring(size(variables.policyPrefix)).matches("^[0-9a-f]{24}[.]")))
      reason: Forbidden
      message: "a name that starts with u-- is reserved for the users of a service under the MountPolicy in that name: choose another name"
    # A template must allow nothing that the requester could not do to the Workspace itself.
    - expression: >-
        !variables.writesSpec || size(variables.templatedMounts) == 0 ||
        (variables.mayCreateWorkspaces && variables.mayPatchWorkspaces && variables.mayDeleteWorkspaces)
      reason: Forbidden
      message: "a workspace's template needs the verbs create, patch and delete on workspaces in this namespace: ask an administrator for them, or name an existing workspace without a base or size"
    - expression: >-
        !variables.writesSpec || variables.creates || !has(variables.spec.author) || variables.spec.author.name == variables.requester ||
        variables.templatedMounts.all(m, variables.policy == variables.oldPolicy && m in variables.oldSpec.?mounts.orValue([]))
      reason: Forbidden
      message: "a workspace's template creates a Workspace in the author's name, so only the author may add it, or change its mount or the policy: remove the template"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "authors" "actions" (list "Deny")) }}
---
# RBAC cannot limit which Secrets the ClusterRole node-mounts-user creates, wherever it is bound.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-bridge-secrets
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: bridge-secrets-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [secrets]
  matchConditions:
    # Only that role has the verb create-for-bridge. An account that may update every Secret has its rights
    # from another role.
    - name: has-only-the-rights-of-node-mounts-user
      expression: >-
        authorizer.group("").resource("secrets").namespace(request.namespace).check("create-for-bridge").allowed() &&
        !authorizer.group("").resource("secrets").namespace(request.namespace).check("update").allowed()
  variables:
    - name: owners
      expression: object.metadata.?ownerReferences.orValue([])
  validations:
    # Labels and annotations instruct controllers, ours and others, to copy or fill a Secret.
    - expression: >-
        object.metadata.name.startsWith("bridge-") && object.type == "Opaque" &&
        object.?data.orValue({}).all(key, key in ["mount-token", "relay-url"]) &&
        object.metadata.?labels.orValue({}) == {"mounts.datalayer.io/bridge": "true"} && !has(object.metadata.finalizers) &&
        object.metadata.?annotations.orValue({}) == {"mounts.datalayer.io/author": request.userInfo.username}
      reason: Forbidden
      message: "the role node-mounts-user may only create the Secret of a bridge (named bridge-*, Opaque, with the keys mount-token and relay-url, only the label mounts.datalayer.io/bridge=true, only the annotation mounts.datalayer.io/author with your name, and no finalizers): for other Secrets, you also need the verb update on secrets"
    - expression: size(bytes("%s".format([dyn(object)]))) <= 16384
      reason: Forbidden
      message: "the Secret of a bridge is too large: it may have about 16 KiB"
    # The controller copies only those bridge Secrets that have no owner.
    - expression: >-
        variables.owners.size() == 1 && variables.owners[0].apiVersion == "v1" && variables.owners[0].kind == "Pod" &&
        authorizer.group("").resource("pods").subresource("exec").namespace(request.namespace).name(variables.owners[0].name).check("create").allowed()
      reason: Forbidden
      message: "the Secret of a bridge must be owned by one Pod that you may exec into: use `node-mounts share --pod` with your own Pod"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "bridge-secrets" "actions" (list "Deny")) }}
{{- end }}
