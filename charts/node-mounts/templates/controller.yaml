{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.controller.enabled }}
{{- $name := include "node-mounts.controller" . }}
# Writes the grants that MountBindings specify, and manages holders. Replicas elect a leader.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: controller
spec:
  {{- include "node-mounts.controllerRollout" (list . "controller") | nindent 2 }}
  template:
    metadata:
      labels:
        {{- include "node-mounts.selector" . | nindent 8 }}
        app.kubernetes.io/component: controller
      {{- if .Values.monitoring.annotations }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9404"
        prometheus.io/path: /metrics
      {{- end }}
    spec:
      {{- include "node-mounts.controllerPlacement" (list . "controller") | trim | nindent 6 }}
      serviceAccountName: {{ $name | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: {{ include "node-mounts.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-controller]
          args:
            - --namespace={{ include "node-mounts.namespaces" . | fromJsonArray | join "," }}
            - --annotation-prefix={{ .Values.pods.annotationPrefix }}
            - --labels={{ keys .Values.controller.labels | sortAlpha | join "," }}
            - --kinds={{ include "node-mounts.kinds" . }}
            - --copy-secrets={{ .Values.credentials }}
            {{- if include "node-mounts.hasWorkspaces" . }}
            - --workspaces
            {{- end }}
            {{- with .Values.store.url }}
            - {{ print "--store-url=" . | quote }}
            {{- end }}
            {{- with include "node-mounts.storeSecret" . }}
            - --store-secret={{ . }}
            {{- end }}
            - --default-policy={{ .Values.controller.defaultPolicy }}
            - --recheck-interval={{ .Values.controller.recheckInterval }}
            - --namespace-objects={{ .Values.controller.namespaceLimits.objects | int64 }}
            - --events={{ .Values.events }}
            {{- with .Values.controller.roles }}
            - {{ printf "--roles=%s" (toJson .) | quote }}
            {{- end }}
            {{- if include "node-mounts.hasHolders" . }}
            - {{ printf "--holder-image=%s" (.Values.holders.image | default (include "node-mounts.image" .)) | quote }}
            - --holder-owner={{ $name }}-holders
            - --holder-priority-class={{ include "node-mounts.fullname" . }}-holder
            - --holder-linger={{ .Values.holders.linger }}
            - --holder-max-idle-per-node={{ .Values.holders.maxIdlePerNode }}
            - --holder-grace-period={{ .Values.holders.gracePeriod }}
            - {{ printf "--holder-resources=%s" (toJson (.Values.holders.resources | default dict)) | quote }}
            - {{ printf "--holder-labels=%s" (toJson .Values.holders.podLabels) | quote }}
            - {{ printf "--holder-annotations=%s" (toJson .Values.holders.podAnnotations) | quote }}
            - --holder-allow-attach={{ join "," .Values.holders.allowAttach }}
            {{- if .Values.kinds.image.allowCached }}
            - --allow-cached-images
            {{- end }}
            - --shared-volume-claims={{ include "node-mounts.sharedVolumeClaims" . | fromJsonArray | join "," }}
            - --max-mounts-per-pod={{ .Values.agent.maxMountsPerPod | int64 }}
            {{- end }}
            - --release-namespace={{ .Release.Namespace }}
            - --leader-elect
          {{- include "node-mounts.goMemoryLimit" .Values.controller.resources | nindent 10 }}
          ports:
            - name: metrics
              containerPort: 9404
            - name: health
              containerPort: 9405
          {{- include "node-mounts.controllerProbes" . | nindent 10 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with .Values.controller.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
---
{{ include "node-mounts.controllerBudget" (list . "controller") }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
  {{- with .Values.controller.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- include "node-mounts.servedRole" (dict "root" . "name" $name "account" $name "rules" `
# update revokes the mounts of a Pod that its tenant has made impossible to patch. Admission confines both verbs alike.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch, update]
# Admission confines patch and delete to sandboxes.
- apiGroups: [mounts.datalayer.io]
  resources: [mountbindings]
  verbs: [get, list, watch, patch, delete]
- apiGroups: [mounts.datalayer.io]
  resources: [mountbindings/status]
  verbs: [update]
# To resolve a SandboxClaim of kubernetes-sigs/agent-sandbox to its Pod.
- apiGroups: [agents.x-k8s.io]
  resources: [sandboxes]
  verbs: [get, list, watch]
- apiGroups: [extensions.agents.x-k8s.io]
  resources: [sandboxclaims]
  verbs: [get, list, watch, create, delete]
# To find the warm Pods that are current.
- apiGroups: [extensions.agents.x-k8s.io]
  resources: [sandboxwarmpools, sandboxtemplates]
  verbs: [list, watch]
`) }}
---
# Leases are used for leader election and by the freeze policy below.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-leader
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update, delete, deletecollection]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-leader
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-leader
subjects:
  - kind: ServiceAccount
    name: {{ $name | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- if .Values.events }}
{{- include "node-mounts.servedRole" (dict "root" . "name" (print $name "-events") "account" $name "rules" `
- apiGroups: [""]
  resources: [events]
  verbs: [create, patch]
`) }}
{{- end }}
{{- if .Values.credentials }}
{{- /*
The controller writes STS sessions, bridge tokens and copies of opted-in Secrets into Secrets for the agents to read.
Never a ClusterRole: _checks.tpl refuses credentials while all namespaces are served.
*/}}
{{- include "node-mounts.servedRole" (dict "root" . "name" (print $name "-secrets") "account" $name "rules" `
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, list, watch, create, update, delete]
`) }}
{{- end }}
{{- if and .Values.controller.roles .Values.networkPolicy.enabled }}
---
# A role may specify any STS endpoint.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "node-mounts.selector" . | nindent 6 }}
      app.kubernetes.io/component: controller
  policyTypes: [Egress]
  egress:
    - {}
{{- end }}
---
# Constant writes to a Pod can starve the controller's revocation. It then creates a Lease that names the Pod, and
# this policy denies all other writers until the revocation is stored.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "node-mounts.fullname" . }}-freeze
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  # With Fail, every write would fail until the API server has listed the Leases.
  failurePolicy: Ignore
  paramKind:
    apiVersion: coordination.k8s.io/v1
    kind: Lease
  matchConstraints:
    {{- include "node-mounts.policyNamespace" . | nindent 4 }}
    resourceRules:
      # Each deletion or eviction can shorten the grace period by a second, which is a write too.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [pods, pods/*]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods/eviction]
  validations:
    - expression: >-
        request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace $name | toJson }} ||
        params.spec.holderIdentity != request.namespace + "/" + (oldObject == null ? request.name : oldObject.metadata.name)
      reason: Forbidden
      message: "node-mounts is revoking a mount of this Pod, which other writes were delaying: retry in a few seconds"
{{ include "node-mounts.policyBinding" (dict "root" . "name" "freeze" "actions" (list "Deny")) }}
  paramRef:
    namespace: {{ .Release.Namespace | quote }}
    selector:
      matchLabels:
        mounts.datalayer.io/frozen-pod: "true"
    parameterNotFoundAction: Allow
{{- /* MountSnapshots and Workspaces too, even if they are not enabled: the default of their status then says what to enable. */}}
{{- range $resource := list "mountbindings" "mountsnapshots" "workspaces" "mountexports" "mountpolicies" "mountrestrictions" "retaineddata" }}
{{- $crd := $.Files.Get (printf "files/mounts.datalayer.io_%s.yaml" $resource) | fromYaml }}
{{- if and $.Values.controller.crds (include "node-mounts.mayOwn" (list $ $crd.apiVersion $crd.kind $crd.metadata.name)) }}
{{- $_ := merge $crd.metadata.annotations (include "node-mounts.keep" $ | fromYaml) }}
{{- $_ := set $crd.metadata "labels" (include "node-mounts.labels" $ | fromYaml) }}
---
# Kept on uninstall, because deleting the CRD would delete all its objects.
{{ toYaml $crd }}
{{- end }}
{{- end }}
{{- end }}
