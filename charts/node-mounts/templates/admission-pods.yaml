{{- include "node-mounts.resolveValues" . -}}
{{- /* The match constraints and variables that both policies below share. */ -}}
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
  # A Pod is validated once, when it gets the label. Only ephemeral containers can be added later.
  - name: gets-the-label-or-a-debugging-container
    expression: >-
      object.metadata.?labels[?{{ $label }}].hasValue() && (request.operation == "CREATE" ||
      request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?{{ $label }}].hasValue())
variables:
  - name: init
    expression: dyn(object.spec.?initContainers.orValue([]))
  - name: all
    expression: dyn(object.spec.containers) + variables.init + dyn(object.spec.?ephemeralContainers.orValue([]))
  # All containers except the init containers that may be privileged, which exit before the tenant
  # gets the Pod.
  - name: tenants
    expression: >-
      variables.all.filter(c, !variables.init.exists(i, i.name == c.name && !has(i.restartPolicy) &&
      i.name in {{ toJson .Values.admission.pods.privilegedInitContainers }}))
  - name: volumes
    expression: dyn(object.spec.?volumes.orValue([]))
{{- end -}}

{{- /* Part of the enforcing policy with requireSeccomp, and of the warning policy otherwise. */ -}}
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
{{- $volume := .Values.pods.volumeName | toJson }}
{{- $keys := printf "%s-" (include "node-mounts.label" .) | toJson }}
{{- $field := printf "(%%s.?fieldPath.orValue('') == 'metadata.annotations' || %%s.?fieldPath.orValue('').contains(%s))" $keys }}
# Rejects a Pod with the gateway label only if it would break a guarantee of SECURITY.md. This
# catches mistakes in Pod templates. Use Pod Security admission to confine a namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-pods
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  {{- include "node-mounts.podPolicySpec" . | nindent 2 }}
    # Containers that run no user code. An ephemeral container never counts, whatever its name.
    - name: companions
      expression: >-
        (dyn(object.spec.containers) + variables.init).filter(c, c.name in {{ toJson $policy.tokenContainers }}).map(c, c.name)
    # Volumes with a token for the API server. Tokens for other audiences, such as a cloud's STS,
    # are harmless.
    - name: tokens
      expression: >-
        variables.volumes.filter(v, v.?projected.?sources.orValue([]).exists(s, has(s.serviceAccountToken) &&
        s.serviceAccountToken.?audience.orValue("").matches("^$|kubernetes"))).map(v, v.name)
    - name: account
      expression: object.spec.?serviceAccountName.orValue("default")
    # Whether the Pod's token can obtain mounts that were not granted to the Pod: by writing a
    # grant, setting a user label, creating a MountBinding, or changing the image of another Pod.
    - name: tokenIsPowerful
      {{- if and $grants.enabled (has "Deny" $grants.actions) }}
      {{- $trusted := concat (include "node-mounts.writers" . | fromJsonArray) (include "node-mounts.labelWriters" . | fromJsonArray) | default list }}
      {{- $may := "authorizer.serviceAccount(request.namespace, variables.account)" }}
      expression: >-
        "system:serviceaccount:" + request.namespace + ":" + variables.account in {{ toJson $trusted }} ||
        ["system:authenticated", "system:serviceaccounts", "system:serviceaccounts:" + request.namespace].exists(g, g in {{ toJson $grants.writerGroups }}) ||
        {{ $may }}.group("").resource("pods").namespace(request.namespace).check("patch").allowed() ||
        {{ $may }}.group("mounts.datalayer.io").resource("mountbindings").namespace(request.namespace).check("create").allowed()
      {{- else }}
      expression: "true"
      {{- end }}
    # hostPath volumes that overlap a node directory that exposes other Pods' mounts.
    - name: hostPaths
      expression: >-
        variables.volumes.filter(v, has(v.hostPath) && {{ list (clean .Values.agent.kubeletDir) (clean .Values.agent.root) "/proc" | toJson }}.exists(d,
        (v.hostPath.path + "/").startsWith(d + "/") || d.startsWith(v.hostPath.path + (v.hostPath.path.endsWith("/") ? "" : "/")))).map(v, v.name)
    - name: badGatewayMounts
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == {{ $volume }} &&
        (m.?mountPropagation.orValue("") != "HostToContainer" || m.?subPath.orValue("") != "" || m.?subPathExpr.orValue("") != "")))
    - name: writableGatewayMounts
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == {{ $volume }} && !m.?readOnly.orValue(false)))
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
    - name: tokenHolders
      expression: >-
        variables.all.filter(c, !(c.name in variables.companions) &&
        c.?volumeMounts.orValue([]).exists(m, m.name in variables.tokens))
    - name: hostPathUsers
      expression: >-
        variables.tenants.filter(c, !(c.name in variables.companions) &&
        c.?volumeMounts.orValue([]).exists(m, m.name in variables.hostPaths))
  validations:
    - expression: variables.volumes.exists(v, v.name == {{ $volume }} && v.?emptyDir.?medium.orValue("") == "Memory")
      message: >-
        a Pod with the gateway label needs a volume {{ .Values.pods.volumeName }} of type emptyDir with medium: Memory; kubelet would delete any other type recursively with the Pod, including the files mounted in it. Add the volume, or remove the label.
    - expression: >-
        dyn(object.spec.containers).exists(c, c.?volumeMounts.orValue([]).exists(m, m.name == {{ $volume }}))
      message: >-
        no container mounts the volume {{ .Values.pods.volumeName }}: mount it at {{ .Values.pods.mountPath }} with mountPropagation: HostToContainer.
    - expression: variables.badGatewayMounts.size() == 0
      messageExpression: >-
        "container " + variables.badGatewayMounts.map(c, c.name).join(", ") + " mounts the volume {{ .Values.pods.volumeName }} with options that block new mounts or keep revoked ones: use mountPropagation: HostToContainer, without subPath and subPathExpr."
    - expression: variables.nested.size() == 0
      messageExpression: >-
        "container " + variables.nested.map(c, c.name).join(", ") + " mounts another volume inside or above the volume {{ .Values.pods.volumeName }}: one would hide the other. Mount it elsewhere."
    - expression: object.spec.?hostUsers.orValue(true) || variables.writableGatewayMounts.size() == 0
      messageExpression: >-
        "with hostUsers: false, container " + variables.writableGatewayMounts.map(c, c.name).join(", ") + " cannot start unless it mounts the volume {{ .Values.pods.volumeName }} with readOnly: true: set that. Grants stay writable."
    - expression: >-
        !{{ toJson .Values.pods.sandboxedRuntimes }}.exists(p, object.spec.?runtimeClassName.orValue("").startsWith(p))
      messageExpression: >-
        "the runtime class " + object.spec.?runtimeClassName.orValue("") + " runs the Pod in a virtual machine, where mounts cannot be revoked: use runc or gVisor, or remove the gateway label."
    - expression: >-
        !object.spec.?securityContext.?seLinuxOptions.hasValue() && variables.all.all(c, !c.?securityContext.?seLinuxOptions.hasValue())
      message: >-
        seLinuxOptions make the container runtime relabel every file of the granted directories: remove them.
    - expression: "!object.spec.?hostPID.orValue(false) && !object.spec.?hostNetwork.orValue(false)"
      message: >-
        hostPID and hostNetwork expose the files of other Pods, through /proc and the node's NFS traffic: remove them.
    - expression: variables.privileged.size() == 0
      messageExpression: >-
        "container " + variables.privileged.map(c, c.name).join(", ") + " is privileged or adds a capability that can bypass a read-only grant: remove it. Only init containers listed in the chart's admission.pods.privilegedInitContainers may be privileged."
    - expression: variables.hostPathUsers.size() == 0
      messageExpression: >-
        "container " + variables.hostPathUsers.map(c, c.name).join(", ") + " mounts a hostPath that contains the mounts of other Pods: remove the volume, or narrow its path."
    - expression: variables.tokenHolders.size() == 0 || !variables.tokenIsPowerful
      messageExpression: >-
        "container " + variables.tokenHolders.map(c, c.name).join(", ") + " mounts the token of a service account that can get other users' folders: it may write grants, patch Pods or create MountBindings. Use another account, or set automountServiceAccountToken: false and mount the token only in containers listed in the chart's admission.pods.tokenContainers."
    - expression: "!object.spec.?shareProcessNamespace.orValue(false) || variables.tokens.size() == 0 || !variables.tokenIsPowerful"
      message: >-
        shareProcessNamespace lets every container read another container's service account token through /proc: remove it, or do not mount the token.
    {{- if $policy.requireSeccomp }}
    {{- include "node-mounts.seccompValidation" . | nindent 4 }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" . "name" "pods" "actions" $policy.actions) }}
---
# Warns about risky settings in Pods with the gateway label.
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
        the volume {{ .Values.pods.volumeName }} uses memory and holds only mount points: set sizeLimit: 1Mi.
    # Pod fields reach a container through env, downwardAPI volumes and projected volumes.
    - expression: >-
        !variables.all.exists(c, c.?env.orValue([]).exists(e, {{ printf $field "e.?valueFrom.?fieldRef" "e.?valueFrom.?fieldRef" }})) &&
        !variables.volumes.exists(v, v.?downwardAPI.?items.orValue([]).exists(i, {{ printf $field "i.?fieldRef" "i.?fieldRef" }}) ||
        v.?projected.?sources.orValue([]).exists(s, s.?downwardAPI.?items.orValue([]).exists(i, {{ printf $field "i.?fieldRef" "i.?fieldRef" }})))
      message: >-
        the Pod's annotations are projected into a container, which can read the sources and Secret names of its grants: project only the keys it needs.
    {{- if not $policy.requireSeccomp }}
    {{- include "node-mounts.seccompValidation" . | nindent 4 }}
    {{- end }}
{{ include "node-mounts.policyBinding" (dict "root" . "name" "pod-warnings" "actions" (list "Warn")) }}
{{- end }}
