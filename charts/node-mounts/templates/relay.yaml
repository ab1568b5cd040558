{{- include "node-mounts.resolveValues" . -}}
{{- if .Values.relay.deploy }}
{{- $name := printf "%s-relay" (include "node-mounts.fullname" .) }}
{{- $secret := .Values.relay.existingSecret | default $name }}
# Connection state is in memory, so there is one replica, and it is recreated instead of rolled.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: relay
spec:
  minReadySeconds: {{ include "node-mounts.minReadySeconds" . }}
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "node-mounts.relaySelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "node-mounts.relaySelector" . | nindent 8 }}
      {{- if .Values.monitoring.annotations }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9403"
        prometheus.io/path: /metrics
      {{- end }}
    spec:
      {{- range $field, $value := merge (pick .Values.relay "nodeSelector" "tolerations") (pick .Values "imagePullSecrets") }}
      {{- with $value }}
      {{- toYaml (dict $field .) | nindent 6 }}
      {{- end }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: relay
          image: {{ include "node-mounts.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-relay]
          args:
            - --state=/var/lib/node-mounts-relay/bridges.json
            {{- if .Values.relay.host }}
            - --url=wss://{{ include "node-mounts.relayHost" . }}
            {{- end }}
            {{- with .Values.relay.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: NODE_MOUNTS_RELAY_KEY
              valueFrom:
                secretKeyRef:
                  name: {{ $secret | quote }}
                  key: key
            - name: NODE_MOUNTS_RELAY_TOKEN
              valueFrom:
                secretKeyRef:
                  name: {{ $secret | quote }}
                  key: token
          ports:
            - name: relay
              containerPort: 9402
            - name: metrics
              containerPort: 9403
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            timeoutSeconds: 10
            failureThreshold: 6
          # Not /readyz: a relay that is full must stay in its Service, so that bridges can be revoked.
          readinessProbe:
            tcpSocket:
              port: relay
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with .Values.relay.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - name: state
              mountPath: /var/lib/node-mounts-relay
      volumes:
        - name: state
          {{- if .Values.relay.stateSize }}
          persistentVolumeClaim:
            claimName: {{ $name | quote }}
          {{- else }}
          emptyDir: {}
          {{- end }}
{{- if .Values.relay.stateSize }}
---
# With an emptyDir, every upgrade would lose all bridges.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
  annotations:
    {{- include "node-mounts.keep" . | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.relay.storageClass }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.relay.stateSize }}
{{- end }}
{{- if not .Values.relay.existingSecret }}
{{- if not (include "node-mounts.hasCluster" .) }}
{{- fail "without a cluster, every rendering would replace the relay's key and end all bridges: create a Secret with the keys key and token, and name it in relay.existingSecret" }}
{{- end }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
  # The bridges and users on the claim are valid only with this key.
  annotations:
    {{- include "node-mounts.keep" . | nindent 4 }}
data:
  key: {{ $before.key | default (randAlphaNum 32 | b64enc) | quote }}
  token: {{ $before.token | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "node-mounts.relaySelector" . | nindent 4 }}
  ports:
    - name: relay
      port: 9402
      targetPort: relay
{{- if .Values.relay.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
  {{- with .Values.relay.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.relay.ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  tls:
    - hosts: [{{ .Values.relay.host | quote }}]
      {{- with .Values.relay.ingress.tlsSecret }}
      secretName: {{ . | quote }}
      {{- end }}
  rules:
    - host: {{ .Values.relay.host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ $name | quote }}
                port:
                  name: relay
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
      {{- include "node-mounts.relaySelector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    # Both ends of a bridge may connect from anywhere.
    - ports:
        - protocol: TCP
          port: 9402
    # Health and metrics.
    - from:
        {{- include "node-mounts.observers" . | nindent 8 }}
      ports:
        - protocol: TCP
          port: 9403
  # The relay opens no outgoing connections.
  egress: []
{{- end }}
{{- end }}
