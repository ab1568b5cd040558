{{- include "node-mounts.resolveValues" . -}}
{{- /*
These policies do not wait for volumes or images to be enabled: a holder that was forged earlier would be trusted
later. The names must match package internal/contract/holder.
*/ -}}
{{- if and (include "node-mounts.hasPolicies" .) (or .Values.admission.grants.enabled (include "node-mounts.hasHolders" .)) }}
{{- $prefix := toJson "node-mounts-holder-" }}
{{- $label := toJson "mounts.datalayer.io/holder" }}
{{- $tenant := toJson "mounts.datalayer.io/holder-tenant" }}
{{- $digest := toJson "mounts.datalayer.io/holder-digest" }}
{{- $tagExpired := toJson "mounts.datalayer.io/holder-tag-expired" }}
{{- $isController := include "node-mounts.isController" . }}
{{- $annotations := concat (list "mounts.datalayer.io/holder-tenant" "cluster-autoscaler.kubernetes.io/daemonset-pod" "cluster-autoscaler.kubernetes.io/enable-ds-eviction") (keys .Values.holders.podAnnotations) | uniq | sortAlpha }}
# The agents mount from holders, so only the controller may create one, and it cannot be changed.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-holders
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: holders-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    resourceRules:
      # A Binding's labels and annotations are copied to its Pod.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/status, pods/ephemeralcontainers, pods/resize, pods/binding, bindings]
  matchConditions:
    # The API server expands generateName before it validates.
    - name: looks-like-a-holder
      expression: >-
        object.metadata.name.startsWith({{ $prefix }}) ||
        object.metadata.?labels[?{{ $label }}].hasValue() || object.metadata.?annotations[?{{ $tenant }}].hasValue()
  variables:
    - name: hasName
      expression: object.metadata.name.startsWith({{ $prefix }})
    - name: creates
      expression: request.operation == "CREATE"
    - name: createsHolder
      expression: variables.hasName && variables.creates && request.kind.kind == "Pod"
    - name: updatesHolder
      expression: variables.hasName && !variables.creates
  validations:
    - expression: >-
        !variables.createsHolder || {{ $isController }}
      reason: Forbidden
      message: "Pods named node-mounts-holder-* are reserved for the controller of node-mounts: choose another name"
    - expression: >-
        variables.createsHolder || variables.updatesHolder ||
        ((!object.metadata.?labels[?{{ $label }}].hasValue() ||
        (!variables.creates && object.metadata.?labels[?{{ $label }}] == oldObject.metadata.?labels[?{{ $label }}])) &&
        (!object.metadata.?annotations[?{{ $tenant }}].hasValue() ||
        (!variables.creates && object.metadata.?annotations[?{{ $tenant }}] == oldObject.metadata.?annotations[?{{ $tenant }}])))
      reason: Forbidden
      message: "the label mounts.datalayer.io/holder and the annotation mounts.datalayer.io/holder-tenant are reserved for the holders of node-mounts: omit them"
    # Network plugins add annotations of their own, and the garbage collector orphans Pods.
    - expression: >-
        !variables.updatesHolder || (dyn(object).spec == dyn(oldObject).spec &&
        object.metadata.?labels == oldObject.metadata.?labels &&
        {{ toJson $annotations }}.all(k, object.metadata.?annotations[?k] == oldObject.metadata.?annotations[?k]) &&
        (object.metadata.?annotations[?{{ $digest }}] == oldObject.metadata.?annotations[?{{ $digest }}] ||
        request.userInfo.username == {{ include "node-mounts.agentUser" . | toJson }}) &&
        (object.metadata.?annotations[?{{ $tagExpired }}] == oldObject.metadata.?annotations[?{{ $tagExpired }}] ||
        {{ $isController }}) &&
        object.metadata.?finalizers.orValue([]).all(f, f in oldObject.metadata.?finalizers.orValue([])) &&
        (object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences ||
        request.userInfo.username in ["system:serviceaccount:kube-system:generic-garbage-collector", "system:kube-controller-manager"]))
      reason: Forbidden
      message: "a holder of node-mounts cannot be changed, because other Pods' mounts come from it: delete it, and the controller replaces it"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "holders" "actions" (list "Deny")) }}
---
# A holder serves several Pods, so rights in its namespace are not enough to enter, kill or move it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-holder-access
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: holder-access-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CONNECT, DELETE]
        resources: [pods, pods/*]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods/eviction, pods/binding, bindings, pods/status]
  matchConditions:
    # A deletecollection request has no name, and that of a proxy request is [SCHEME:]NAME[:PORT].
    - name: is-about-a-holder
      expression: >-
        (":" + (oldObject == null ? request.?name.orValue("") : oldObject.metadata.name)).contains(":" + {{ $prefix }})
  variables:
    - name: subresource
      expression: request.?subResource.orValue("")
    # Whether the user may do the same in every namespace, as the scheduler, the controller manager,
    # autoscalers and cluster admins may.
    - name: isSystem
      expression: >-
        "system:nodes" in request.userInfo.?groups.orValue([]) ||
        (request.operation == "UPDATE" ? ["patch", "update"] : [request.operation.lowerAscii()]).exists(verb,
        authorizer.group("").resource(request.resource.resource).subresource(variables.subresource).check(verb).allowed())
  validations:
    - expression: request.operation != "CONNECT"
      reason: Forbidden
      message: "a holder of node-mounts accepts no exec, attach, port-forward or proxy: use a Pod that has its volume or image mounted"
    # The API server itself sets the grace period of an unscheduled or finished Pod to 0.
    - expression: >-
        request.operation != "DELETE" || !has(dyn(oldObject).spec.nodeName) ||
        dyn(oldObject).status.?phase.orValue("") in ["Succeeded", "Failed"] ||
        !has(request.options.gracePeriodSeconds) || request.options.gracePeriodSeconds >= dyn(oldObject).spec.terminationGracePeriodSeconds ||
        {{ $isController }} || variables.isSystem
      reason: Forbidden
      message: "killing a holder of node-mounts breaks the mounts of other Pods: delete it without --force, --now or --grace-period, and it exits when its last mount is gone"
    - expression: >-
        variables.subresource != "eviction" || !dyn(object).?deleteOptions.?gracePeriodSeconds.hasValue() || variables.isSystem
      reason: Forbidden
      message: "killing a holder of node-mounts breaks the mounts of other Pods: evict it without a grace period, and it exits when its last mount is gone"
    - expression: request.kind.kind != "Binding" || variables.isSystem
      reason: Forbidden
      message: "only a scheduler may bind a holder of node-mounts: leave it to the scheduler"
    # The agent finds the volume through the container's ID.
    - expression: >-
        variables.subresource != "status" || dyn(object).status == dyn(oldObject).status || variables.isSystem
      reason: Forbidden
      message: "only kubelet and the control plane may report the status of a holder of node-mounts: leave it unchanged"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "holder-access" "actions" (list "Deny")) }}
{{- end }}
{{- if include "node-mounts.hasHolders" . }}
---
# Confines the controller's rights to create and delete Pods. Mutating webhooks run first, so a holder
# may have the unprivileged sidecars of holders.injectedImages, and token volumes that nothing mounts.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-holder-spec
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: holder-spec-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, DELETE]
        resources: [pods]
  matchConditions:
    - name: comes-from-the-controller
      expression: {{ include "node-mounts.isController" . | quote }}
  variables:
    - name: deletes
      expression: request.operation == "DELETE"
    - name: pod
      expression: "dyn(variables.deletes ? oldObject : object)"
    - name: containers
      expression: variables.pod.spec.containers + variables.pod.spec.?initContainers.orValue([])
    - name: volumes
      expression: variables.pod.spec.?volumes.orValue([])
  validations:
    {{- $fix := "if a webhook injects it, opt out with the chart's holders.podLabels or holders.podAnnotations" }}
    - expression: >-
        variables.pod.metadata.name.startsWith("node-mounts-holder-") &&
        variables.pod.metadata.?labels[?"mounts.datalayer.io/holder"].orValue("") != ""
      reason: Forbidden
      message: "the controller of node-mounts may create and delete only holders: this request needs another account"
    - expression: >-
        variables.deletes || (!variables.pod.metadata.?labels[?{{ include "node-mounts.label" . | toJson }}].hasValue() &&
        variables.pod.spec.containers.exists(c, c.name == "holder" && c.?volumeMounts.orValue([]).map(m, m.name) == ["source"]))
      reason: Forbidden
      message: "a holder has a container named holder with no other mount than source, and no gateway label: {{ $fix }}"
    - expression: >-
        variables.deletes || (!variables.pod.spec.?automountServiceAccountToken.orValue(true) &&
        variables.volumes.all(v, v.name == "source" ? has(v.persistentVolumeClaim) || has(v.image) :
        has(v.emptyDir) || has(v.downwardAPI) || has(v.configMap) ||
        (has(v.projected) && !variables.containers.exists(c, c.?volumeMounts.orValue([]).exists(m, m.name == v.name)))) &&
        variables.containers.all(c, !c.?envFrom.orValue([]).exists(e, has(e.secretRef)) &&
        !c.?env.orValue([]).exists(e, e.?valueFrom.?secretKeyRef.hasValue())))
      reason: Forbidden
      message: "a holder may have no token, Secret, hostPath or second claim: {{ $fix }}"
    - expression: >-
        variables.deletes || (!variables.pod.spec.?hostNetwork.orValue(false) && !variables.pod.spec.?hostPID.orValue(false) &&
        !variables.pod.spec.?hostIPC.orValue(false) && !has(variables.pod.spec.resourceClaims) &&
        variables.containers.all(c, !c.?securityContext.?privileged.orValue(false) &&
        c.?securityContext.?capabilities.?add.orValue([]).size() == 0 && !has(c.volumeDevices) &&
        c.?securityContext.?seccompProfile.?type.orValue(variables.pod.spec.?securityContext.?seccompProfile.?type.orValue("")) in ["RuntimeDefault", "Localhost"] &&
        c.?ports.orValue([]).all(p, !has(p.hostPort))))
      reason: Forbidden
      message: "a holder needs a seccomp profile, and may have no privileged container, capability, device, host namespace or host port: {{ $fix }}"
    {{- /* Any tag: during an upgrade, the previous controller still creates holders. */}}
    {{- $repository := regexReplaceAll "(:[^:/@]*)?(@.*)?$" (.Values.holders.image | default (include "node-mounts.image" .)) "" }}
    - expression: >-
        variables.deletes || variables.containers.all(c,
        (c.name == "holder" && c.image.matches({{ printf "^%s([:@][^/]*)?$" (regexQuoteMeta $repository) | toJson }}))
        {{- range .Values.holders.injectedImages }} || c.image.startsWith({{ toJson . }}){{ end }})
      reason: Forbidden
      message: "a holder runs only the chart's holders.image and holders.injectedImages: list the image there; or, {{ $fix }}"
    {{- /* It must match holder.Script. */}}
    {{- $script := "trap 'while [ -d /dev/shm/pins ] && ! rmdir /dev/shm/pins 2>/dev/null; do sleep 0.5; done; exit 0' TERM\nmkdir /dev/shm/pins\nwhile :; do sleep 86400 & wait; done" }}
    # Webhooks add variables to every container, so only those are refused that load code from the volume.
    - expression: >-
        variables.deletes || variables.containers.all(c, c.name != "holder" ||
        (c.?command.orValue([]) == ["/bin/sh", "-c", {{ quote $script }}] &&
        !["args", "workingDir", "envFrom", "lifecycle", "startupProbe", "livenessProbe", "readinessProbe"].exists(f, f in c) &&
        c.?volumeMounts.orValue([]).all(m, m.name != "source" || m.mountPath == "/source") &&
        !c.?env.orValue([]).exists(e, e.name.matches("^(PATH|ENV|SHELLOPTS|GCONV_PATH|LD_.*|BASH.*)$"))))
      reason: Forbidden
      message: "a holder runs only its own script, without probes, hooks or variables such as PATH and LD_PRELOAD: {{ $fix }}"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "holder-spec" "actions" (list "Deny")) }}
{{- end }}
