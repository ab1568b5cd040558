{{- include "node-mounts.resolveValues" . -}}
{{- if include "node-mounts.hasSupervisor" . }}
{{- $name := printf "%s-supervisor" (include "node-mounts.fullname" .) }}
# Runs the FUSE processes, so that they outlive the agent. The agent passes it each binary, and it
# does not use the Kubernetes API. OnDelete: replacing it stops all those processes, so the
# administrator chooses when.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: supervisor
spec:
  minReadySeconds: {{ include "node-mounts.minReadySeconds" . }}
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
        {{- include "node-mounts.outliveTenants" . | nindent 8 }}
    spec:
      {{- include "node-mounts.placement" . | trim | nindent 6 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The shutdown delay and the children's grace period, plus time to kill them and log the result.
      terminationGracePeriodSeconds: {{ add .Values.supervisor.shutdownDelaySeconds .Values.supervisor.graceSeconds 10 }}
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
            - --shutdown-delay={{ .Values.supervisor.shutdownDelaySeconds | int64 }}s
            - --grace={{ .Values.supervisor.graceSeconds | int64 }}s
            - --log-level={{ .Values.supervisor.logLevel }}
          securityContext:
            # Starting each child as a separate user requires root and these capabilities, but no
            # setuid binary.
            runAsUser: 0
            runAsGroup: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [SETUID, SETGID, KILL]
          # No livenessProbe: children keep serving while the supervisor is slow, and a restart
          # would kill them all.
          readinessProbe:
            exec:
              command: [/usr/local/bin/node-mounts-supervisor, --check, --socket=/run/node-mounts-supervisor/supervisor.sock]
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 2
          {{- /* With cgroup v2, reaching a memory limit would kill all children. The supervisor limits each one itself. */}}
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
        # The agent finds the socket by this volume name in the Pod's kubelet directory. It is on
        # disk, because a memory volume is a mount that would first have to propagate into the
        # agent's container.
        - name: socket
          emptyDir: {}
        # No sizeLimit: kubelet would enforce it by evicting the Pod, which ends every mount.
        - name: cache
          emptyDir: {}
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
  # The agent connects through the unix socket.
  ingress: []
  egress:
    {{- include "node-mounts.dnsEgress" . | nindent 4 }}
    {{- if include "node-mounts.hasBridges" . }}
    # The relay.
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
    {{- if .Values.kinds.bucket.enabled }}
    # Buckets. A tenant's Secret specifies the endpoint, and its host name can resolve to any
    # address, so sensitive addresses are excluded.
    - ports:
        {{- range .Values.kinds.bucket.ports }}
        - protocol: TCP
          port: {{ . }}
        {{- end }}
      to:
        {{- if .Values.kinds.bucket.egressTo }}
        {{- toYaml .Values.kinds.bucket.egressTo | nindent 8 }}
        {{- else }}
        {{- include "node-mounts.externalPeers" . | nindent 8 }}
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
  # The agent locates its node's supervisor by Pod UID.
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
