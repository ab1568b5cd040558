{{- include "node-mounts.check" . -}}
{{- $gateway := .Values.nodeMountGateway -}}
{{- $kubelet := clean .Values.kubeletDir -}}
{{- $root := clean $gateway.root -}}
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
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- toYaml (merge (deepCopy .Values.podAnnotations) (include "node-mounts.podAnnotations" . | fromYaml)) | nindent 8 }}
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
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      containers:
        - name: driver
          image: {{ include "node-mounts.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-agent]
          args:
            - --annotation-prefix={{ $gateway.annotationPrefix }}
            - --volume-name={{ $gateway.volumeName }}
            - --mount-path={{ $gateway.mountPath }}
            - --owner={{ $gateway.owner }}
            - --sandboxed-runtimes={{ join "," $gateway.sandboxedRuntimes }}
            {{- with .Values.driver.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # Repositories and buckets must not resolve to this address.
            - name: NODE_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            - name: POD_NAMESPACE
              value: {{ .Release.Namespace | quote }}
            - name: DATALAYER_SHARED_FS_MOUNT_PATH
              value: {{ ternary $gateway.sharedFilesystemMountPath "" (ne $gateway.sharedFilesystemClaim "") | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_EXTRA_CLAIMS
              value: {{ keys $extraClaims | sortAlpha | join "," | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_ROOT
              value: {{ $root | quote }}
            - name: DATALAYER_KUBELET_DIR
              value: {{ $kubelet | quote }}
            - name: DATALAYER_RUNTIMES_NAMESPACE
              value: {{ include "node-mounts.namespaces" . | fromJsonArray | join "," | quote }}
            - name: DATALAYER_MAX_MOUNTS_PER_POD
              value: {{ $gateway.maxMountsPerPod | int64 | quote }}
            - name: DATALAYER_MAX_MOUNTS_PER_NODE
              value: {{ $gateway.maxMountsPerNode | int64 | quote }}
            - name: DATALAYER_LOCAL_CSI_HEALTH_PORT
              value: {{ .Values.driver.healthPort | int64 | quote }}
            - name: DATALAYER_LOG_LEVEL
              value: {{ .Values.driver.logLevel | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_EVENTS
              value: {{ $gateway.events | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIALS
              value: {{ $gateway.credentials | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_NFS
              value: {{ $gateway.nfs | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_NFS_SERVERS
              value: {{ join "," $gateway.nfsServers | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_NFS_TIMEOUT
              value: {{ $gateway.nfsTimeout | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES
              value: {{ $gateway.repositories | quote }}
            - name: DATALAYER_CLONE_TIMEOUT_SECONDS
              value: {{ $gateway.cloneTimeoutSeconds | int64 | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUT_SIZE
              value: {{ $gateway.git.checkoutSize | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUT_FILES
              value: {{ $gateway.git.checkoutFiles | int64 | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUTS_KEPT
              value: {{ $gateway.git.checkoutsKept | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_GIT_MEMORY
              value: {{ $gateway.git.memory | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_GIT_USER
              value: {{ $gateway.git.user | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_GIT_CA_FILE
              value: {{ ternary "/etc/node-mounts/git-ca/ca.crt" "" (ne $gateway.git.caConfigMap "") | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_GIT_PROXY
              value: {{ $gateway.git.proxy | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_GIT_ALLOW
              value: {{ join "," $gateway.git.allow | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_GIT_DENY
              value: {{ join "," (concat $gateway.git.deny .Values.networkPolicy.nodeCidrs) | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_COPY_ON_WRITE
              value: {{ $gateway.copyOnWrite | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_EVICTION_THRESHOLD
              value: {{ $gateway.evictionThreshold | int64 | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_VOLUMES
              value: {{ $gateway.volumes | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_IMAGES
              value: {{ $gateway.images | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_SUPERVISOR
              value: {{ include "node-mounts.supervisor" . | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKETS
              value: {{ $gateway.buckets | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PROGRAM
              value: {{ $gateway.s3.program | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_CACHE
              value: {{ $gateway.s3.cacheSize | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_MEMORY
              value: {{ $gateway.s3.memory | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_REGION
              value: {{ $gateway.s3.region | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_ENDPOINT
              value: {{ $gateway.s3.endpointURL | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PATH_STYLE
              value: {{ $gateway.s3.pathStyle | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_INSECURE
              value: {{ $gateway.s3.insecure | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_ALLOW
              value: {{ join "," $gateway.s3.allow | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_DENY
              value: {{ join "," (concat $gateway.s3.deny .Values.networkPolicy.nodeCidrs) | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_PROXY
              value: {{ $gateway.s3.proxy | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_BUCKET_CA_FILE
              value: {{ ternary "/etc/node-mounts/s3-ca/ca.crt" "" (ne $gateway.s3.caConfigMap "") | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_SECRETS
              value: {{ $gateway.secrets | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_LOCAL_BRIDGES
              value: {{ $gateway.localBridges | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_SANDBOX_ONLY_SIZE
              value: {{ $gateway.sandboxOnlySize | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_RELAY_HOST
              value: {{ .Values.relay.host | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_INSECURE_RELAY
              value: {{ .Values.driver.allowInsecureRelay | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_RELAY_CA_FILE
              value: {{ ternary "/etc/node-mounts/relay-ca/ca.crt" "" (ne .Values.relay.caConfigMap "") | quote }}
            - name: CSI_ENDPOINT
              value: {{ ternary "" "unix:///csi/csi.sock" .Values.driver.gatewayOnly | quote }}
            - name: DATALAYER_NODE_MOUNT_GATEWAY_ENABLED
              value: {{ $gateway.enabled | quote }}
            {{- with .Values.driver.extraEnv }}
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
              containerPort: {{ .Values.driver.healthPort }}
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
            {{- if $gateway.sharedFilesystemClaim }}
            - name: shared
              mountPath: {{ $gateway.sharedFilesystemMountPath }}
              mountPropagation: HostToContainer
            {{- end }}
            {{- range $name, $_ := $extraClaims }}
            - name: shared-{{ $name }}
              mountPath: {{ clean $gateway.sharedFilesystemMountPath }}.d/{{ $name }}
              mountPropagation: HostToContainer
            {{- end }}
            {{- if not .Values.driver.gatewayOnly }}
            - name: csi
              mountPath: /csi
            {{- end }}
            - name: tmp
              mountPath: /tmp
            {{- if $gateway.git.caConfigMap }}
            - name: git-ca
              mountPath: /etc/node-mounts/git-ca
              readOnly: true
            {{- end }}
            {{- if $gateway.s3.caConfigMap }}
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
        {{- with $gateway.sharedFilesystemClaim }}
        - name: shared
          persistentVolumeClaim:
            claimName: {{ . | quote }}
        {{- end }}
        {{- range $name, $claim := $extraClaims }}
        - name: shared-{{ $name }}
          persistentVolumeClaim:
            claimName: {{ $claim | quote }}
        {{- end }}
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
        {{- with $gateway.git.caConfigMap }}
        - name: git-ca
          configMap:
            name: {{ . | quote }}
        {{- end }}
        {{- with $gateway.s3.caConfigMap }}
        - name: s3-ca
          configMap:
            name: {{ . | quote }}
        {{- end }}
        {{- with .Values.relay.caConfigMap }}
        - name: relay-ca
          configMap:
            name: {{ . | quote }}
        {{- end }}
