{{- include "node-mounts.resolveValues" . -}}
{{- include "node-mounts.check" . -}}
{{- include "node-mounts.guard" . -}}
{{- $kubelet := clean .Values.agent.kubeletDir -}}
{{- $root := clean $.Values.agent.root -}}
{{- $extraClaims := include "node-mounts.extraClaims" . | fromJson -}}
{{- $fields := include "node-mounts.hasProfileField" . -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "node-mounts.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "node-mounts.labels" . | nindent 4 }}
    app.kubernetes.io/component: agent
spec:
  minReadySeconds: {{ include "node-mounts.minReadySeconds" . }}
  selector:
    matchLabels:
      {{- include "node-mounts.selector" . | nindent 6 }}
      app.kubernetes.io/component: agent
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: {{ include "node-mounts.maxUnavailable" . }}
      # A second agent cannot start on a node while the first holds the journal lock.
      maxSurge: 0
  template:
    metadata:
      labels:
        {{- include "node-mounts.labels" . | nindent 8 }}
        app.kubernetes.io/component: agent
        {{- with merge (deepCopy (.Values.agent.podLabels | default dict)) (include "node-mounts.storePodLabels" . | fromYaml) }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- toYaml (merge (deepCopy .Values.agent.podAnnotations) (include "node-mounts.podAnnotations" . | fromYaml)) | nindent 8 }}
        {{ include "node-mounts.configAnnotation" . }}: |
          {{- include "node-mounts.agentConfig" . | nindent 10 }}
    spec:
      {{- include "node-mounts.placement" . | trim | nindent 6 }}
      serviceAccountName: {{ include "node-mounts.fullname" . | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      hostNetwork: false
      hostIPC: false
      # The agent inspects the processes of served Pods to learn whether a Pod has started, whether
      # a mount has propagated into its containers, and which processes still use a revoked mount.
      hostPID: true
      terminationGracePeriodSeconds: {{ add .Values.agent.graceSeconds 10 }}
      {{- if .Values.store.url }}
      initContainers:
        {{- include "node-mounts.storeProxy" (list . (include "node-mounts.agentProxyID" .)) | nindent 8 }}
      {{- end }}
      containers:
        - name: driver
          image: {{ include "node-mounts.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-agent]
          args:
            - --node-id=$(NODE_ID)
            - --layout-file=/run/node-mounts-layout/layout.json
          env:
            - name: NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # The workspace controller addresses its inquiries about workspaces to this UID.
            - name: POD_UID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.uid
            # Repositories and buckets must not resolve to this address.
            - name: NODE_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            {{- with .Values.agent.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          securityContext:
            # Bidirectional mount propagation requires a privileged container.
            privileged: true
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
            {{- if $fields }}
            # The default profile denies mount(2), even to root.
            appArmorProfile:
              type: Unconfined
            {{- end }}
          ports:
            - name: health
              containerPort: {{ .Values.agent.healthPort }}
              protocol: TCP
          # Detects a stalled loop. The probe never accesses user storage.
          livenessProbe:
            httpGet:
              path: /healthz
              port: health
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: health
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          {{- with include "node-mounts.agentResources" . }}
          resources:
            {{- . | nindent 12 }}
          {{- end }}
          volumeMounts:
            # Trees must outlive this Pod and propagate to the node.
            - name: root
              mountPath: {{ $root }}
              mountPropagation: Bidirectional
            - name: kubelet
              mountPath: {{ $kubelet }}
              mountPropagation: Bidirectional
            {{- if $.Values.sharedVolume.claimName }}
            - name: shared
              mountPath: {{ clean $.Values.sharedVolume.mountPath }}
              mountPropagation: HostToContainer
            {{- end }}
            {{- range $name, $_ := $extraClaims }}
            - name: shared-{{ $name }}
              mountPath: {{ clean $.Values.sharedVolume.mountPath }}.d/{{ $name }}
              mountPropagation: HostToContainer
            {{- end }}
            {{- if .Values.store.url }}
            - name: store-socket
              mountPath: /run/node-mounts-store
              readOnly: true
            {{- end }}
            {{- if not .Values.driver.gatewayOnly }}
            - name: csi
              mountPath: /csi
            {{- end }}
            - name: config
              mountPath: /etc/node-mounts/agent
              readOnly: true
            - name: layout
              mountPath: /run/node-mounts-layout
            - name: tmp
              mountPath: /tmp
            {{- if $.Values.kinds.git.caConfigMap }}
            - name: git-ca
              mountPath: /etc/node-mounts/git-ca
              readOnly: true
            {{- end }}
            {{- if $.Values.kinds.bucket.caConfigMap }}
            - name: s3-ca
              mountPath: /etc/node-mounts/s3-ca
              readOnly: true
            {{- end }}
            {{- if .Values.relay.caConfigMap }}
            - name: relay-ca
              mountPath: /etc/node-mounts/relay-ca
              readOnly: true
            {{- end }}
        {{- if not .Values.driver.gatewayOnly }}
        # Registers the driver's socket with kubelet.
        - name: registrar
          image: {{ printf "%s:%s" .Values.registrar.image.repository .Values.registrar.image.tag | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path={{ include "node-mounts.csiDir" . }}/csi.sock
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 1m
              memory: 16Mi
            limits:
              memory: 64Mi
          volumeMounts:
            - name: csi
              mountPath: /csi
            - name: registration
              mountPath: /registration
        {{- end }}
      volumes:
        {{- if not .Values.driver.gatewayOnly }}
        - name: csi
          hostPath:
            path: {{ include "node-mounts.csiDir" . }}
            type: DirectoryOrCreate
        - name: registration
          hostPath:
            path: {{ $kubelet }}/plugins_registry
            type: DirectoryOrCreate
        {{- end }}
        - name: root
          hostPath:
            path: {{ $root }}
            type: DirectoryOrCreate
        - name: kubelet
          hostPath:
            path: {{ $kubelet }}
            type: Directory
        {{- with $.Values.sharedVolume.claimName }}
        - name: shared
          persistentVolumeClaim:
            claimName: {{ . | quote }}
        {{- end }}
        {{- range $name, $claim := $extraClaims }}
        - name: shared-{{ $name }}
          persistentVolumeClaim:
            claimName: {{ $claim | quote }}
        {{- end }}
        {{- if .Values.store.url }}
        {{- include "node-mounts.storeVolumes" . | nindent 8 }}
        {{- end }}
        - name: config
          downwardAPI:
            defaultMode: 0400
            items:
              - path: config.yaml
                fieldRef:
                  fieldPath: metadata.annotations['{{ include "node-mounts.configAnnotation" . }}']
        # Independent of all values that the agent compares with its predecessor's. Like mounts, it ends with a reboot.
        - name: layout
          hostPath:
            path: /run/node-mounts/{{ include "node-mounts.fullname" . }}
            type: DirectoryOrCreate
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
        {{- with $.Values.kinds.git.caConfigMap }}
        - name: git-ca
          configMap:
            name: {{ . | quote }}
        {{- end }}
        {{- with $.Values.kinds.bucket.caConfigMap }}
        - name: s3-ca
          configMap:
            name: {{ . | quote }}
        {{- end }}
        {{- with .Values.relay.caConfigMap }}
        - name: relay-ca
          configMap:
            name: {{ . | quote }}
        {{- end }}
