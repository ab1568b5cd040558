{{- if include "node-mounts.hasSupervisor" . }}
{{- $name := printf "%s-supervisor" (include "node-mounts.fullname" .) }}
# It runs the filesystems that are processes, so that they outlive the agent; the agent hands it each
# program, and it knows nothing of Kubernetes. OnDelete: replacing it ends all of them, so that is done when
# it suits the node.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: supervisor
spec:
  selector:
    matchLabels:
      {{- include "node-mounts.supervisorSelector" . | nindent 6 }}
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        {{- include "node-mounts.supervisorSelector" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: supervisor
    spec:
      {{- include "node-mounts.placement" . | trim | nindent 6 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # What its children have, and time to tell of it.
      terminationGracePeriodSeconds: {{ add .Values.supervisor.graceSeconds 10 }}
      securityContext:
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: supervisor
          image: {{ include "node-mounts.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-supervisor]
          args:
            - --socket=/run/node-mounts-supervisor/supervisor.sock
            - --cache-root=/var/cache/node-mounts-supervisor
            - --grace={{ .Values.supervisor.graceSeconds | int64 }}s
            - --log-level={{ .Values.supervisor.logLevel }}
          securityContext:
            # root, to start each child as a user of its own: that takes these capabilities, and no
            # program that gives any.
            runAsUser: 0
            runAsGroup: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [SETUID, SETGID, KILL]
          # No livenessProbe: children serve on while the supervisor is slow to answer, and a restart would
          # end them all.
          readinessProbe:
            exec:
              command: [/usr/local/bin/node-mounts-supervisor, --check, --socket=/run/node-mounts-supervisor/supervisor.sock]
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 2
          {{- /* A memory limit would end the children of all mounts for one (cgroup v2); the supervisor watches each. */}}
          {{- with .Values.supervisor.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - name: socket
              mountPath: /run/node-mounts-supervisor
            - name: cache
              mountPath: /var/cache/node-mounts-supervisor
      volumes:
        # The agent looks for the socket by this name in kubelet's folder of the Pod. On the disk, where it
        # takes no room: a volume in memory would be a mount, which must reach the agent's container first.
        - name: socket
          emptyDir: {}
        - name: cache
          {{- with .Values.supervisor.cacheSizeLimit }}
          emptyDir:
            sizeLimit: {{ . }}
          {{- else }}
          emptyDir: {}
          {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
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
      {{- include "node-mounts.supervisorSelector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  # Nobody has to reach it: the agent's way is the socket.
  ingress: []
  egress:
    # DNS, wherever it is served: a cache on the node has no Pod to select.
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
    {{- if include "node-mounts.hasBridges" . }}
    # The relay that people's computers connect to.
    - ports:
        - protocol: TCP
          port: {{ .Values.relay.port }}
      {{- if or .Values.relay.cidr .Values.relay.namespace .Values.relay.podSelector }}
      to:
        {{- with .Values.relay.cidr }}
        - ipBlock:
            cidr: {{ . }}
        {{- end }}
        {{- if or .Values.relay.namespace .Values.relay.podSelector }}
        - podSelector:
            matchLabels:
              {{- toYaml .Values.relay.podSelector | nindent 14 }}
          {{- with .Values.relay.namespace }}
          namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ . | quote }}
          {{- end }}
        {{- end }}
      {{- end }}
    {{- end }}
    {{- if .Values.nodeMountGateway.buckets }}
    # Buckets. A Secret names the endpoint, and a name leads where its owner likes: what the node is
    # trusted by is left out.
    - ports:
        {{- range .Values.nodeMountGateway.s3.ports }}
        - protocol: TCP
          port: {{ . }}
        {{- end }}
      to:
        {{- if .Values.nodeMountGateway.s3.egressTo }}
        {{- toYaml .Values.nodeMountGateway.s3.egressTo | nindent 8 }}
        {{- else }}
        {{- include "node-mounts.elsewhere" . | nindent 8 }}
        {{- end }}
    {{- end }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
rules:
  # The agent finds the supervisor of its node by the uid of its Pod.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "node-mounts.fullname" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
