{{- /* What both policies below match, and the variables that both use. */ -}}
{{- define "node-mounts.podPolicySpec" -}}
{{- $label := include "node-mounts.label" . | toJson -}}
matchConstraints:
  {{- include "node-mounts.policyNamespace" . | nindent 2 }}
  resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE, UPDATE]
      resources: [pods, pods/ephemeralcontainers]
matchConditions:
  # A Pod's spec is settled when it gets the label, except for containers that debug it.
  - name: gets-the-label-or-a-debugging-container
    expression: >-
      object.metadata.?labels[?{{ $label }}].hasValue() && (request.operation == "CREATE" ||
      request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?{{ $label }}].hasValue())
variables:
  - name: init
    expression: dyn(object.spec.?initContainers.orValue([]))
  - name: all
    expression: dyn(object.spec.containers) + variables.init + dyn(object.spec.?ephemeralContainers.orValue([]))
  # All but the init containers that may be privileged: these have exited before the tenant gets the Pod.
  - name: tenants
    expression: >-
      variables.all.filter(c, !variables.init.exists(i, i.name == c.name && !has(i.restartPolicy) &&
      i.name in {{ toJson .Values.admission.pods.privilegedInitContainers }}))
  - name: volumes
    expression: dyn(object.spec.?volumes.orValue([]))
{{- end -}}

{{- /* A validation of the first policy with requireSeccomp, and else of the second. */ -}}
{{- define "node-mounts.seccompValidation" -}}
- expression: >-
    variables.tenants.all(c, c.?securityContext.?seccompProfile.?type.orValue(
    object.spec.?securityContext.?seccompProfile.?type.orValue("")) in ["RuntimeDefault", "Localhost"])
  message: >-
    a container has no seccomp profile, so it can create a mount namespace and hide a mount from revocation: set securityContext.seccompProfile.type: RuntimeDefault on the Pod.
{{- end -}}

{{- if and .Values.admission.pods.enabled (include "node-mounts.hasPolicies" .) }}
{{- $policy := .Values.admission.pods }}
{{- $grants := .Values.admission.grants }}
{{- $volume := .Values.nodeMountGateway.volumeName | toJson }}
{{- $keys := printf "%s-" (include "node-mounts.label" .) | toJson }}
{{- $field := printf "(%%s.?fieldPath.orValue('') == 'metadata.annotations' || %%s.?fieldPath.orValue('').contains(%s))" $keys }}
# Refuses a Pod with the gateway's label if it would break a guarantee of SECURITY.md, and for no other
# reason. This catches mistakes in templates; Pod Security admission is what confines a namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-pods
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  {{- include "node-mounts.podPolicySpec" . | nindent 2 }}
    # They run no user code. A debugging container is nobody's, whatever its name.
    - name: companions
      expression: >-
        (dyn(object.spec.containers) + variables.init).filter(c, c.name in {{ toJson $policy.tokenContainers }}).map(c, c.name)
    # Tokens for another audience, such as a cloud's STS, are of no use at the API server.
    - name: tokens
      expression: >-
        variables.volumes.filter(v, v.?projected.?sources.orValue([]).exists(s, has(s.serviceAccountToken) &&
        s.serviceAccountToken.?audience.orValue("").matches("^$|kubernetes"))).map(v, v.name)
    - name: account
      expression: object.spec.?serviceAccountName.orValue("default")
    # Whether the Pod's token gets mounts that were not granted to it: by a grant, a user label, a PodMounts,
    # or another image in a neighbour's Pod.
    - name: tokenIsPowerful
      {{- if and $grants.enabled (has "Deny" $grants.actions) }}
      {{- $trusted := concat (include "node-mounts.writers" . | fromJsonArray) (include "node-mounts.labelWriters" . | fromJsonArray) | default list }}
      {{- $may := "authorizer.serviceAccount(request.namespace, variables.account)" }}
      expression: >-
        "system:serviceaccount:" + request.namespace + ":" + variables.account in {{ toJson $trusted }} ||
        ["system:authenticated", "system:serviceaccounts", "system:serviceaccounts:" + request.namespace].exists(g, g in {{ toJson $grants.writerGroups }}) ||
        {{ $may }}.group("").resource("pods").namespace(request.namespace).check("patch").allowed() ||
        {{ $may }}.group("mounts.datalayer.io").resource("podmounts").namespace(request.namespace).check("create").allowed()
      {{- else }}
      expression: "true"
      {{- end }}
    # The directories of the node through which the mounts of other Pods can be reached, and their parents.
    - name: hostPaths
      expression: >-
        variables.volumes.filter(v, has(v.hostPath) && {{ list (clean .Values.kubeletDir) (clean .Values.nodeMountGateway.root) "/proc" | toJson }}.exists(d,
        (v.hostPath.path + "/").startsWith(d + "/") || d.startsWith(v.hostPath.path + (v.hostPath.path.endsWith("/") ? "" : "/")))).map(v, v.name)
    - name: unreached
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == {{ $volume }} &&
        (m.?mountPropagation.orValue("") != "HostToContainer" || m.?subPath.orValue("") != "" || m.?subPathExpr.orValue("") != "")))
    - name: nested
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == {{ $volume }} &&
        c.volumeMounts.exists(o, o.name != {{ $volume }} && ((o.mountPath + "/").startsWith(m.mountPath + "/") ||
        (m.mountPath + "/").startsWith(o.mountPath + (o.mountPath.endsWith("/") ? "" : "/"))))))
    - name: privileged
      expression: >-
        variables.tenants.filter(c, c.?securityContext.?privileged.orValue(false) ||
        c.?securityContext.?capabilities.?add.orValue([]).exists(k, k.upperAscii().replace("CAP_", "") in
        ["ALL", "SYS_ADMIN", "DAC_READ_SEARCH", "SYS_MODULE", "SYS_RAWIO", "SYS_BOOT", "BPF", "PERFMON"]))
    - name: holders
      expression: >-
        variables.all.filter(c, !(c.name in variables.companions) &&
        c.?volumeMounts.orValue([]).exists(m, m.name in variables.tokens))
    - name: onTheHost
      expression: >-
        variables.tenants.filter(c, !(c.name in variables.companions) &&
        c.?volumeMounts.orValue([]).exists(m, m.name in variables.hostPaths))
  validations:
    - expression: variables.volumes.exists(v, v.name == {{ $volume }} && v.?emptyDir.?medium.orValue("") == "Memory")
      message: >-
        a Pod with the gateway's label needs a volume {{ .Values.nodeMountGateway.volumeName }} of kind emptyDir with medium: Memory; any other would be deleted recursively when the Pod goes, through the folders mounted in it. Add it, or leave the label out.
    - expression: >-
        dyn(object.spec.containers).exists(c, c.?volumeMounts.orValue([]).exists(m, m.name == {{ $volume }}))
      message: >-
        no container mounts the volume {{ .Values.nodeMountGateway.volumeName }}: mount it at {{ .Values.nodeMountGateway.mountPath }} with mountPropagation: HostToContainer.
    - expression: variables.unreached.size() == 0
      messageExpression: >-
        "container " + variables.unreached.map(c, c.name).join(", ") + " mounts the volume {{ .Values.nodeMountGateway.volumeName }} in a way that no grant reaches, or that would keep one: use mountPropagation: HostToContainer, without subPath and subPathExpr."
    - expression: variables.nested.size() == 0
      messageExpression: >-
        "container " + variables.nested.map(c, c.name).join(", ") + " mounts another volume in or above the volume {{ .Values.nodeMountGateway.volumeName }}: of two volumes in one place one hides the other. Mount it elsewhere."
    - expression: object.spec.?hostUsers.orValue(true) == true
      message: >-
        hostUsers: false gives the Pod user ids of its own, and granted folders would have the wrong owners: leave it out.
    - expression: >-
        !{{ toJson .Values.nodeMountGateway.sandboxedRuntimes }}.exists(p, object.spec.?runtimeClassName.orValue("").startsWith(p))
      messageExpression: >-
        "the runtime class " + object.spec.?runtimeClassName.orValue("") + " makes the Pod a virtual machine, which the node's mounts do not reach: use runc or gVisor, or leave the gateway's label out."
    - expression: >-
        !object.spec.?securityContext.?seLinuxOptions.hasValue() && variables.all.all(c, !c.?securityContext.?seLinuxOptions.hasValue())
      message: >-
        seLinuxOptions make the container runtime relabel every file of the granted folders: leave them out.
    - expression: "!object.spec.?hostPID.orValue(false) && !object.spec.?hostNetwork.orValue(false)"
      message: >-
        hostPID and hostNetwork expose the files of other Pods, through /proc and the node's NFS traffic: leave them out.
    - expression: variables.privileged.size() == 0
      messageExpression: >-
        "container " + variables.privileged.map(c, c.name).join(", ") + " is privileged or adds a capability that leads out of a read-only grant: take it away. Only init containers that the chart's admission.pods.privilegedInitContainers names may be privileged."
    - expression: variables.onTheHost.size() == 0
      messageExpression: >-
        "container " + variables.onTheHost.map(c, c.name).join(", ") + " mounts a hostPath that contains the mounts of other Pods: remove the volume, or narrow its path."
    - expression: variables.holders.size() == 0 || !variables.tokenIsPowerful
      messageExpression: >-
        "container " + variables.holders.map(c, c.name).join(", ") + " mounts the token of a service account that can get other users' folders: it may write grants, patch Pods or create PodMounts. Use another account, or set automountServiceAccountToken: false and mount the token only in containers that the chart's admission.pods.tokenContainers names."
    - expression: "!object.spec.?shareProcessNamespace.orValue(false) || variables.tokens.size() == 0 || !variables.tokenIsPowerful"
      message: >-
        shareProcessNamespace lets every container read the service account's token of another through /proc: leave one of them out.
    {{- if $policy.requireSeccomp }}
    {{- include "node-mounts.seccompValidation" . | nindent 4 }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" . "name" "pods" "actions" $policy.actions) }}
---
# Warns of what is unwise in such a Pod.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-pod-warnings
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  {{- include "node-mounts.podPolicySpec" . | nindent 2 }}
  validations:
    - expression: >-
        variables.volumes.all(v, v.name != {{ $volume }} || (v.?emptyDir.?sizeLimit.hasValue() &&
        quantity(string(v.emptyDir.sizeLimit)).compareTo(quantity("0")) > 0 && quantity(string(v.emptyDir.sizeLimit)).compareTo(quantity("1Mi")) <= 0))
      message: >-
        the volume {{ .Values.nodeMountGateway.volumeName }} is memory and holds mount points alone: limit it. Set sizeLimit: 1Mi.
    # Fields of the Pod reach a container by env and by both sorts of volumes.
    - expression: >-
        !variables.all.exists(c, c.?env.orValue([]).exists(e, {{ printf $field "e.?valueFrom.?fieldRef" "e.?valueFrom.?fieldRef" }})) &&
        !variables.volumes.exists(v, v.?downwardAPI.?items.orValue([]).exists(i, {{ printf $field "i.?fieldRef" "i.?fieldRef" }}) ||
        v.?projected.?sources.orValue([]).exists(s, s.?downwardAPI.?items.orValue([]).exists(i, {{ printf $field "i.?fieldRef" "i.?fieldRef" }})))
      message: >-
        the Pod's annotations are projected into a container, which can read the sources and Secret names of its grants there: project the keys it needs by name.
    {{- if not $policy.requireSeccomp }}
    {{- include "node-mounts.seccompValidation" . | nindent 4 }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" . "name" "pod-warnings" "actions" (list "Warn")) }}
{{- end }}
