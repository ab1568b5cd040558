{{- include "node-mounts.resolveValues" . -}}
{{- if include "node-mounts.hasWorkspaces" . }}
{{- $name := include "node-mounts.workspaceController" . }}
# Keeps Workspaces and MountSnapshots. It is separate from the controller of MountBindings, so that a hung store never
# delays a revocation. Replicas elect a leader.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: workspaces
spec:
  {{- include "node-mounts.controllerRollout" (list . "workspaces") | nindent 2 }}
  template:
    metadata:
      labels:
        {{- include "node-mounts.selector" . | nindent 8 }}
        app.kubernetes.io/component: workspaces
        {{- with include "node-mounts.storePodLabels" . }}
        {{- . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: controller
        # Its emptyDirs hold only temporary files, but would keep cluster-autoscaler from removing the node.
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
        {{- if .Values.store.url }}
        {{- include "node-mounts.withoutCloudIdentity" (list "controller") | nindent 8 }}
        {{- end }}
        {{- if .Values.monitoring.annotations }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "9404"
        prometheus.io/path: /metrics
        {{- end }}
    spec:
      {{- include "node-mounts.controllerPlacement" (list . "workspaces") | trim | nindent 6 }}
      serviceAccountName: {{ $name | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        {{- if .Values.store.url }}
        # The store proxy serves only root and its own user.
        runAsNonRoot: true
        runAsUser: 61001
        runAsGroup: 61001
        {{- else }}
        # The agents write into its directories, which have the mode 0700. An NFS server must see both as the same
        # user, whether or not it squashes root.
        runAsUser: 0
        runAsGroup: 0
        {{- end }}
        seccompProfile:
          type: RuntimeDefault
      {{- if .Values.store.url }}
      initContainers:
        {{- include "node-mounts.storeProxy" (list . 61001) | nindent 8 }}
      {{- end }}
      containers:
        - name: controller
          image: {{ include "node-mounts.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-controller]
          args:
            - workspaces
            - --namespace={{ include "node-mounts.namespaces" . | fromJsonArray | join "," }}
            - --annotation-prefix={{ .Values.pods.annotationPrefix }}
            {{- if .Values.store.url }}
            - --store-socket=/run/node-mounts-store/store.sock
            {{- else }}
            - --root=/store
            {{- end }}
            - --store-generation={{ int .Values.store.generation }}
            - {{ include "node-mounts.store" .Values | include "node-mounts.storeIdentity" | print "--store-name=" | quote }}
            {{- with include "node-mounts.storeAlias" .Values }}
            - {{ print "--store-same-as=" . | quote }}
            {{- end }}
            - --namespace-stored={{ .Values.controller.namespaceLimits.stored }}
            - --git-checkout-size={{ .Values.kinds.git.checkoutSize }}
            - --retention={{ .Values.controller.retention }}
            - --check-interval={{ .Values.controller.checkInterval }}
            - --max-node-protection={{ .Values.controller.maxNodeProtection }}
            - --events={{ .Values.events }}
            - --exports-service={{ .Release.Namespace }}/{{ $name }}
            - --release-namespace={{ .Release.Namespace }}
            - --agent-selector=app.kubernetes.io/name=node-mounts,app.kubernetes.io/instance={{ .Release.Name }},app.kubernetes.io/component=agent
            - --leader-elect
            - --lease={{ $name }}
          {{- include "node-mounts.goMemoryLimit" .Values.controller.resources | nindent 10 }}
          ports:
            - name: metrics
              containerPort: 9404
            - name: health
              containerPort: 9405
            # Managed control planes often reach only this port and 443.
            - name: exports
              containerPort: 10250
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
      {{- if .Values.store.url }}
          volumeMounts:
            - name: store-socket
              mountPath: /run/node-mounts-store
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        {{- include "node-mounts.storeVolumes" . | nindent 8 }}
        # For what it fetches from the bucket while it reads a checkpoint. It does without if the disk is nearly full.
        - name: tmp
          emptyDir: {}
      {{- else }}
          volumeMounts:
            - name: shared
              mountPath: /store
              subPath: .node-mounts/store
      volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: {{ .Values.sharedVolume.claimName | quote }}
      {{- end }}
---
{{ include "node-mounts.controllerBudget" (list . "workspaces") }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
  {{- with include "node-mounts.storeAccountAnnotations" (list . dict) }}
  {{- . | nindent 2 }}
  {{- end }}
automountServiceAccountToken: false
{{- include "node-mounts.servedRole" (dict "root" . "name" $name "account" $name "rules" `
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch]
# Admission lets it delete only a workspace that has an idle TTL. It keeps those that a MountBinding names.
- apiGroups: [mounts.datalayer.io]
  resources: [workspaces]
  verbs: [delete]
- apiGroups: [mounts.datalayer.io]
  resources: [mountbindings]
  verbs: [list, watch]
`) }}
{{- if .Values.events }}
{{- include "node-mounts.servedRole" (dict "root" . "name" (print $name "-events") "account" $name "rules" `
- apiGroups: [""]
  resources: [events]
  verbs: [create, patch]
`) }}
{{- end }}
---
# It cannot take the Lease of the other controller, which would stop revocations.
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
    resourceNames: [{{ $name | quote }}]
    verbs: [get, update]
  # RBAC cannot limit create by name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # A workspace is saved only while its node's agent is ready.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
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
---
# Not a Role: the controller also retains the data of a deleted namespace, which has no Roles. It watches only the
# served namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-objects
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
rules:
  # Admission requires manage to delete other authors' objects when they expire.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots, mountexports]
    verbs: [get, list, watch, delete, manage]
  # For its annotation and its finalizer.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots]
    verbs: [patch]
  - apiGroups: [mounts.datalayer.io]
    resources: [retaineddata]
    verbs: [get, list, watch, create, update, patch, delete]
  # For its finalizers.
  - apiGroups: [mounts.datalayer.io]
    resources: [workspaces]
    verbs: [get, list, watch, patch, manage]
  # The deletion of an object together with its CRD does not start the retention of its data.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [mountsnapshots.mounts.datalayer.io, workspaces.mounts.datalayer.io]
    verbs: [get]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots/status, workspaces/status, mountexports/status]
    verbs: [update]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # A workspace may be taken over from a Node that is deleted or out of service.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-objects
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}-objects
subjects:
  - kind: ServiceAccount
    name: {{ $name | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- /* For the controller of MountBindings, which resolves the snapshots and workspaces that mounts name. */}}
{{- $controller := include "node-mounts.controller" . }}
{{- include "node-mounts.servedRole" (dict "root" . "name" (print $controller "-workspaces") "account" $controller "rules" `
- apiGroups: [mounts.datalayer.io]
  resources: [mountsnapshots, workspaces, mountexports, retaineddata]
  verbs: [list, watch]
# For the templates in MountBindings. Admission lets it delete only a workspace that no node has opened.
- apiGroups: [mounts.datalayer.io]
  resources: [workspaces]
  verbs: [create, patch, delete]
`) }}
{{- end }}
