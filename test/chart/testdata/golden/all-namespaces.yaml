--- # NetworkPolicy other-mounts: as in least.yaml, except:
#  apiVersion: networking.k8s.io/v1
#  kind: NetworkPolicy
#  metadata:
# -  name: "datalayer-node-mounts"
# +  name: "other-mounts"
#    namespace: "datalayer-system"
#    labels:
#      app.kubernetes.io/name: node-mounts
# ...
#      # Health and metrics. The agent serves /gateway and /mounts only to loopback.
#      - from:
#          - namespaceSelector:
# -            matchExpressions:
# -              - key: kubernetes.io/metadata.name
# -                operator: NotIn
# -                values: ["datalayer-runtimes"]
# +            matchLabels:
# +              kubernetes.io/metadata.name: monitoring
# +          podSelector:
# +            matchLabels:
# +              app: prometheus
# +        - ipBlock:
# +            cidr: 10.1.0.0/16
# +        - ipBlock:
# +            cidr: fd00::/64
#        ports:
#          - protocol: TCP
# -          port: 9808
# +          port: 9900
#    egress:
#      - ports:
#        - port: 53
# ...
#        to:
#        - ipBlock:
#            cidr: 169.254.20.10/32
# +    # git to any address: the agent checks each address itself.
# +    - ports:
# +        - protocol: TCP
# +          port: 3128
# +        - protocol: TCP
# +          port: 22
#      # The API server.
#      - ports:
#          - protocol: TCP
# -          port: 443
# -        - protocol: TCP
#            port: 6443
# -        - protocol: TCP
# -          port: 8443
# -        - protocol: TCP
# -          port: 16443
# +      to:
# +        - ipBlock:
# +            cidr: 10.0.0.0/8
--- # ServiceAccount other-mounts: as in least.yaml, except:
#  apiVersion: v1
#  kind: ServiceAccount
#  metadata:
# -  name: "datalayer-node-mounts"
# +  name: "other-mounts"
#    namespace: "datalayer-system"
#    labels:
#      app.kubernetes.io/name: node-mounts
# ...
#      app.kubernetes.io/managed-by: Helm
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
# +  annotations:
# +    owner: storage
#  # The agents' Pods opt in to the token. Other Pods that use this account get none by default.
#  automountServiceAccountToken: false
---
# Source: node-mounts/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: other-mounts
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
---
# Source: node-mounts/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: other-mounts
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "other-mounts"
subjects:
  - kind: ServiceAccount
    name: "other-mounts"
    namespace: "datalayer-system"
--- # DaemonSet other-mounts: as in least.yaml, except:
#  apiVersion: apps/v1
#  kind: DaemonSet
#  metadata:
# -  name: "datalayer-node-mounts"
# +  name: "other-mounts"
#    namespace: "datalayer-system"
#    labels:
#      app.kubernetes.io/name: node-mounts
# ...
#    updateStrategy:
#      type: RollingUpdate
#      rollingUpdate:
# -      maxUnavailable: 51%
# +      maxUnavailable: 20%
#        # A second agent cannot start on a node while the first holds the journal lock.
#        maxSurge: 0
#    template:
# ...
#          helm.sh/chart: node-mounts-0.1.0
#          mounts.datalayer.io/release-namespace: "datalayer-system"
#          app.kubernetes.io/component: agent
# +        team: storage
#        annotations:
#          cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
#          kubectl.kubernetes.io/default-container: driver
# -        prometheus.io/path: /metrics
# -        prometheus.io/port: "9808"
# -        prometheus.io/scrape: "true"
# +        team: storage
#          mounts.datalayer.io/agent-config: |
#            agent:
#              evictionThreshold: 15
#              graceSeconds: 25
# -            healthPort: 9808
# -            kubeletDir: /var/lib/kubelet
# -            logLevel: info
# -            maxMountsPerNode: 512
# -            maxMountsPerPod: 32
# -            root: /var/lib/datalayer/node-mount-gateway
# +            healthPort: 9900
# +            kubeletDir: /data/kubelet
# +            logLevel: debug
# +            maxMountsPerNode: 20000
# +            maxMountsPerPod: 1000
# +            root: /data/mounts
#            copyOnWrite:
#              enabled: false
#              maxPause: 10s
# ...
#            credentials: false
#            driver:
#              gatewayOnly: true
# -          events: true
# +          events: false
#            kinds:
#              bridge:
#                enabled: false
# ...
#              bucket:
#                allow: []
#                cacheSize: 1Gi
# -              deny: null
# +              deny:
# +              - 10.1.0.0/16
# +              - fd00::/64
#                enabled: false
#                endpointURL: ""
#                insecure: false
# ...
#                proxy: ""
#                region: ""
#              git:
# -              allow: []
# -              checkoutFiles: 200000
# -              checkoutSize: 2Gi
# -              checkoutsKept: 10Gi
# -              deny: null
# -              enabled: false
# -              memory: 256Mi
# -              proxy: ""
# -              timeoutSeconds: 300
# -              user: ""
# +              allow:
# +              - 10.0.0.7:8443
# +              caFile: /etc/node-mounts/git-ca/ca.crt
# +              checkoutFiles: 5000
# +              checkoutSize: 512Mi
# +              checkoutsKept: "0"
# +              deny:
# +              - 10.0.0.0/8
# +              - 10.1.0.0/16
# +              - fd00::/64
# +              enabled: true
# +              memory: 1Gi
# +              proxy: http://proxy.example.org:3128
# +              timeoutSeconds: 60
# +              user: 4321:4322
#              image:
#                allowCached: false
#                containerdDirs:
# ...
#              secret:
#                enabled: false
#            namespaces:
# -          - datalayer-runtimes
# +          - '*'
#            nodeMountGateway:
#              enabled: true
#            pods:
# -            annotationPrefix: runtime-pools.datalayer.io
# -            mountPath: /mnt/datalayer
# -            owner: 1000:100
# -            sandboxedRuntimes:
# -            - kata
# -            volumeName: node-mount-gateway
# +            annotationPrefix: example.org
# +            mountPath: /folders
# +            owner: "0:0"
# +            sandboxedRuntimes: []
# +            volumeName: folders
#            relay:
#              allowInsecure: false
#              host: ""
#            sharedVolume:
#              claimName: shared-fs
# -            extra: {}
# -            mountPath: /mnt/shared-fs
# +            extra:
# +              shard-2: homes-2
# +            mountPath: /claim
#            store:
#              generation: 0
#              sameAs: ""
# ...
#              url: ""
#            supervisor: ""
#      spec:
# -      priorityClassName: "system-node-critical"
#        nodeSelector:
#          kubernetes.io/os: linux
# +        pool: sandboxes
#        tolerations:
# -        - operator: Exists
# -      serviceAccountName: "datalayer-node-mounts"
# +        - effect: NoSchedule
# +          key: sandbox
# +          operator: Equal
# +          value: "true"
# +      affinity:
# +        nodeAffinity:
# +          requiredDuringSchedulingIgnoredDuringExecution:
# +            nodeSelectorTerms:
# +            - matchExpressions:
# +              - key: gpu
# +                operator: DoesNotExist
# +      imagePullSecrets:
# +        - name: registry
# +      serviceAccountName: "other-mounts"
#        automountServiceAccountToken: true
#        enableServiceLinks: false
#        hostNetwork: false
# ...
#        terminationGracePeriodSeconds: 35
#        containers:
#          - name: driver
# -          image: "ghcr.io/datalayer/node-mounts:0.1.0"
# -          imagePullPolicy: IfNotPresent
# +          image: "registry.example.org/mounts/agent@sha256:0000000000000000000000000000000000000000000000000000000000000000"
# +          imagePullPolicy: Always
#            terminationMessagePolicy: FallbackToLogsOnError
#            command: [/usr/local/bin/node-mounts-agent]
#            args:
# ...
#                valueFrom:
#                  fieldRef:
#                    fieldPath: status.hostIP
# +            - name: GODEBUG
# +              value: madvdontneed=1
#            securityContext:
#              # Bidirectional mount propagation requires a privileged container.
#              privileged: true
# ...
#                type: Unconfined
#            ports:
#              - name: health
# -              containerPort: 9808
# +              containerPort: 9900
#                protocol: TCP
#            # Detects a stalled loop. The probe never accesses user storage.
#            livenessProbe:
# ...
#              failureThreshold: 2
#            resources:
#              limits:
# -              memory: 512Mi
# +              memory: 16896Mi
#              requests:
# -              cpu: 20m
# -              memory: 64Mi
# +              cpu: 1
# +              memory: 256Mi
#            volumeMounts:
#              # Trees must outlive this Pod and propagate to the node.
#              - name: root
# -              mountPath: /var/lib/datalayer/node-mount-gateway
# +              mountPath: /data/mounts
#                mountPropagation: Bidirectional
#              - name: kubelet
# -              mountPath: /var/lib/kubelet
# +              mountPath: /data/kubelet
#                mountPropagation: Bidirectional
#              - name: shared
# -              mountPath: /mnt/shared-fs
# +              mountPath: /claim
# +              mountPropagation: HostToContainer
# +            - name: shared-shard-2
# +              mountPath: /claim.d/shard-2
#                mountPropagation: HostToContainer
#              - name: config
#                mountPath: /etc/node-mounts/agent
# ...
#                mountPath: /run/node-mounts-layout
#              - name: tmp
#                mountPath: /tmp
# +            - name: git-ca
# +              mountPath: /etc/node-mounts/git-ca
# +              readOnly: true
#        volumes:
#          - name: root
#            hostPath:
# -            path: /var/lib/datalayer/node-mount-gateway
# +            path: /data/mounts
#              type: DirectoryOrCreate
#          - name: kubelet
#            hostPath:
# -            path: /var/lib/kubelet
# +            path: /data/kubelet
#              type: Directory
#          - name: shared
#            persistentVolumeClaim:
#              claimName: "shared-fs"
# +        - name: shared-shard-2
# +          persistentVolumeClaim:
# +            claimName: "homes-2"
#          - name: config
#            downwardAPI:
#              defaultMode: 0400
# ...
#          # Independent of all values that the agent compares with its predecessor's. Like mounts, it ends with a reboot.
#          - name: layout
#            hostPath:
# -            path: /run/node-mounts/datalayer-node-mounts
# +            path: /run/node-mounts/other-mounts
#              type: DirectoryOrCreate
#          - name: tmp
#            emptyDir:
#              sizeLimit: 64Mi
# +        - name: git-ca
# +          configMap:
# +            name: "roots"
---
# Source: node-mounts/templates/keep-mounted.yaml
# Some CSI drivers serve the claim from a process that runs only while a Pod on the node uses the
# claim. Replacing the agent would stop that process and break every grant, so this Pod keeps the
# claim in use. OnDelete: it must not roll together with the agents.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: other-mounts-keep-mounted
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: keep-mounted
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: keep-mounted
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: keep-mounted
      annotations:
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      nodeSelector:
        kubernetes.io/os: linux
        pool: sandboxes
      tolerations:
        - effect: NoSchedule
          key: sandbox
          operator: Equal
          value: "true"
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: gpu
                operator: DoesNotExist
      imagePullSecrets:
        - name: registry
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 5
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: sleep
          image: "registry.example.org/mounts/agent@sha256:0000000000000000000000000000000000000000000000000000000000000000"
          imagePullPolicy: Always
          terminationMessagePolicy: FallbackToLogsOnError
          # As PID 1, a bare sleep would ignore SIGTERM.
          command: [/bin/sh, -c, "trap 'exit 0' TERM INT; while :; do sleep 86400 & wait $!; done"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              memory: 32Mi
          volumeMounts:
            - name: shared
              mountPath: /claim
              readOnly: true
      volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: "shared-fs"
---
# Source: node-mounts/templates/keep-mounted.yaml
# Some CSI drivers serve the claim from a process that runs only while a Pod on the node uses the
# claim. Replacing the agent would stop that process and break every grant, so this Pod keeps the
# claim in use. OnDelete: it must not roll together with the agents.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: other-mounts-keep-mounted-shard-2
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: keep-mounted-shard-2
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: keep-mounted-shard-2
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: keep-mounted-shard-2
      annotations:
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      nodeSelector:
        kubernetes.io/os: linux
        pool: sandboxes
      tolerations:
        - effect: NoSchedule
          key: sandbox
          operator: Equal
          value: "true"
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: gpu
                operator: DoesNotExist
      imagePullSecrets:
        - name: registry
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 5
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: sleep
          image: "registry.example.org/mounts/agent@sha256:0000000000000000000000000000000000000000000000000000000000000000"
          imagePullPolicy: Always
          terminationMessagePolicy: FallbackToLogsOnError
          # As PID 1, a bare sleep would ignore SIGTERM.
          command: [/bin/sh, -c, "trap 'exit 0' TERM INT; while :; do sleep 86400 & wait $!; done"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 1m
              memory: 8Mi
            limits:
              memory: 32Mi
          volumeMounts:
            - name: shared
              mountPath: /claim
              readOnly: true
      volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: "homes-2"
---
# Source: node-mounts/templates/podmonitor.yaml
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: "other-mounts"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
  podMetricsEndpoints:
    # The agents. The controllers also have a port of this name, without metrics.
    - port: health
      relabelings:
        - action: keep
          sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
          regex: agent
        # The alerts name the instance, and a node's name is more useful there than a Pod's address.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: instance
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: node
    # The controllers and the relay.
    - port: metrics
---
# Source: node-mounts/templates/prometheusrule.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: "other-mounts"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    release: prometheus
spec:
  groups:
    - name: node-mounts
      rules:
        # The gauge covers current leaks, increase() a leak that cleared between two scrapes, and
        # "unless offset" a leak that occurred before an agent's first scrape.
        - alert: NodeMountLeaked
          expr: |-
            datalayer_mount_gateway_leaked > 0
            or increase(datalayer_mount_gateway_leaked_total[10m]) > 0
            or (datalayer_mount_gateway_leaked_total > 0 unless datalayer_mount_gateway_leaked_total offset 10m)
          labels:
            severity: critical
          annotations:
            summary: A mount on {{ $labels.instance }} could not be unmounted
            description: Its Pod is or will be stuck in Terminating. No data is lost unless files are deleted by hand.
            runbook_url: https://books.example.org/NodeMountLeaked.md
        - alert: NodeMountGrantsFailing
          expr: |-
            sum by (instance, node, code) (increase(datalayer_mount_gateway_failed_total[15m])) > 2
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Grants are failing on {{ $labels.instance }} ({{ $labels.code }})
            description: Sandboxes are running without requested mounts. The code label gives the reason.
            runbook_url: https://books.example.org/NodeMountGrantsFailing.md
        # Every agent reports the same filesystem, so there is one alert per shared volume and resource.
        - alert: NodeMountSharedVolumeFillingUp
          expr: |-
            min by (namespace, volume, resource) (
              label_replace(datalayer_mount_gateway_shared_volume_free_bytes / datalayer_mount_gateway_shared_volume_size_bytes, "resource", "bytes", "", "")
              or label_replace(datalayer_mount_gateway_shared_volume_free_inodes / datalayer_mount_gateway_shared_volume_inodes, "resource", "inodes", "", "")
            ) < 0.1
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The shared volume {{ $labels.volume }} has {{ $value | humanizePercentage }} of its {{ $labels.resource }} free
            description: When it is full, writes fail for all its users, and no home folder can be created on it.
            runbook_url: https://books.example.org/NodeMountSharedVolumeFillingUp.md
        # The NotReady alerts need kube-state-metrics. Without it, only NodeMountAgentsAbsent
        # fires.
        - alert: NodeMountAgentNotReady
          expr: |-
            kube_daemonset_status_desired_number_scheduled{namespace="datalayer-system", daemonset="other-mounts"}
            - kube_daemonset_status_number_ready{namespace="datalayer-system", daemonset="other-mounts"} > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} agents of node-mounts are not ready"
            description: Grants are neither mounted nor revoked on their nodes. Existing mounts keep working.
            runbook_url: https://books.example.org/NodeMountAgentNotReady.md
        - alert: NodeMountAgentsAbsent
          expr: absent(datalayer_mount_gateway_build_info)
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: No agent of node-mounts is scraped
            description: No agent is running, or their metrics are not collected. A leaked mount would go unnoticed.
            runbook_url: https://books.example.org/NodeMountAgentsAbsent.md
        - alert: NodeMountBridgeDisconnected
          expr: datalayer_local_csi_disconnected > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} bridges on {{ $labels.instance }} are disconnected"
            description: Reads of a user's local folder fail in the sandboxes that mount it.
            runbook_url: https://books.example.org/NodeMountBridgeDisconnected.md
--- # ValidatingAdmissionPolicy other-mounts-agents: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-agents
# +  name: other-mounts-agents
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      # Pod, with an object but no name.
#      - name: is-about-a-pod-of-the-release
#        expression: >-
# -        request.?name.orValue(oldObject == null ? "" : oldObject.metadata.name).startsWith("datalayer-node-mounts-")
# +        request.?name.orValue(oldObject == null ? "" : oldObject.metadata.name).startsWith("other-mounts-")
#    validations:
#      - expression: "false"
#        reason: Forbidden
#        messageExpression: >-
# -        request.userInfo.username + " may not touch " + request.?name.orValue("its Pods") + ": the agents of node-mounts are root on their nodes, and Pods named datalayer-node-mounts-* are reserved for them. Use another account, or another name for your Pod."
# +        request.userInfo.username + " may not touch " + request.?name.orValue("its Pods") + ": the agents of node-mounts are root on their nodes, and Pods named other-mounts-* are reserved for them. Use another account, or another name for your Pod."
--- # ValidatingAdmissionPolicy other-mounts-roles: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-roles
# +  name: other-mounts-roles
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#  spec:
#    failurePolicy: Fail
#    matchConstraints:
# -    namespaceSelector:
# -      matchExpressions:
# -        - key: kubernetes.io/metadata.name
# -          operator: In
# -          values: ["datalayer-runtimes"]
# +    namespaceSelector: {}
#      objectSelector:
#        matchLabels:
#          app.kubernetes.io/name: node-mounts
# ...
#      - expression: >-
#          (has(namespaceObject.metadata.deletionTimestamp) &&
#          request.userInfo.username in ["system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]) ||
# -        authorizer.group("admissionregistration.k8s.io").resource("validatingadmissionpolicies").name("datalayer-node-mounts-roles").check("delete").allowed()
# +        authorizer.group("admissionregistration.k8s.io").resource("validatingadmissionpolicies").name("other-mounts-roles").check("delete").allowed()
#        reason: Forbidden
#        message: "node-mounts needs this object to revoke mounts in this namespace: a cluster admin can remove the namespace from the chart's namespaces"
--- # ValidatingAdmissionPolicy other-mounts-one-release: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-one-release
# +  name: other-mounts-one-release
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#          resources: [daemonsets]
#    validations:
#      - expression: >-
# -        request.namespace == "datalayer-system" && request.name == "datalayer-node-mounts" ||
# -        !object.spec.template.spec.?volumes.orValue([]).exists(v, has(v.hostPath) && v.hostPath.path == "/var/lib/datalayer/node-mount-gateway")
# +        request.namespace == "datalayer-system" && request.name == "other-mounts" ||
# +        !object.spec.template.spec.?volumes.orValue([]).exists(v, has(v.hostPath) && v.hostPath.path == "/data/mounts")
#        reason: Forbidden
# -      message: "the agents of the DaemonSet datalayer-system/datalayer-node-mounts already use this agent.root: give a second release its own agent.root and pods.annotationPrefix"
# +      message: "the agents of the DaemonSet datalayer-system/other-mounts already use this agent.root: give a second release its own agent.root and pods.annotationPrefix"
--- # ValidatingAdmissionPolicy other-mounts-grants: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-grants
# +  name: other-mounts-grants
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      app.kubernetes.io/component: grants-policy
#    # For `node-mounts verify`.
#    annotations:
# -    mounts.datalayer.io/trusted-users: "[]"
# -    mounts.datalayer.io/trusted-groups: "[\"system:masters\",\"kubeadm:cluster-admins\"]"
# +    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:ops:operator\"]"
# +    mounts.datalayer.io/trusted-groups: "[]"
#  spec:
#    failurePolicy: Fail
#    # All namespaces: during a rollout, old agents still serve a namespace that has been dropped.
# ...
#      # Unrelated requests cost only this expression.
#      - name: touches-a-grant-is-oversized-or-comes-from-an-agent
#        expression: >-
# -        request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts", "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"] ||
# -        false ||
# -        ((object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) &&
# +        request.userInfo.username in ["system:serviceaccount:datalayer-system:other-mounts", "system:serviceaccount:datalayer-system:other-mounts-workspaces"] ||
# +        false ||
# +        ((object.metadata.?labels[?"example.org/node-mount-gateway"].hasValue() || object.metadata.?annotations[?"example.org/node-mount-gateway-mounts"].hasValue()) &&
#          object.metadata.?labels.orValue({}).size() + object.metadata.?annotations.orValue({}).size() > 256) ||
#          (request.operation == "CREATE"
# -        ? object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"].hasValue() ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"].hasValue() ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"].hasValue() ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
# -        (request.kind.kind == "Binding" && object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
# -        : object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] ||
# -        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] ||
# -        object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"] != oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"])
# +        ? object.metadata.?annotations[?"example.org/node-mount-gateway-mounts"].hasValue() || object.metadata.?annotations[?"example.org/node-mount-gateway-ready"].hasValue() ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-save-requests"].hasValue() || object.metadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"].hasValue() ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-holder-problems"].hasValue() || object.metadata.?annotations[?"example.org/node-mount-gateway-discards"].hasValue() ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-snapshots"].hasValue() ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-charges"].hasValue() ||
# +        (request.kind.kind == "Binding" && object.metadata.?labels[?"example.org/node-mount-gateway"].hasValue())
# +        : object.metadata.?annotations[?"example.org/node-mount-gateway-mounts"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-mounts"] ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-ready"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-ready"] ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-save-requests"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-save-requests"] ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"] ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-holder-problems"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-holder-problems"] ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-discards"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-discards"] ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-snapshots"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-snapshots"] ||
# +        object.metadata.?annotations[?"example.org/node-mount-gateway-charges"] != oldObject.metadata.?annotations[?"example.org/node-mount-gateway-charges"] ||
# +        object.metadata.?labels[?"example.org/node-mount-gateway"] != oldObject.metadata.?labels[?"example.org/node-mount-gateway"])
#    variables:
#      - name: isAgent
# -      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts"
# +      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:other-mounts"
#      - name: isWorkspaceController
# -      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"
# +      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:other-mounts-workspaces"
#      - name: isRuntime
#        expression: >-
#          request.userInfo.username.startsWith("system:serviceaccount:") &&
# ...
#          authorizer.group("*").resource("*").check("*").allowed()
#      - name: isWriter
#        expression: >-
# -        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in [] ||
# -        variables.groups.exists(g, g in ["system:masters","kubeadm:cluster-admins"]) || variables.isAdmin)
# +        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in ["system:serviceaccount:ops:operator"] ||
# +        variables.groups.exists(g, g in []) || variables.isAdmin)
#      - name: creates
#        expression: request.operation == "CREATE"
#      - name: oldAnnotations
# ...
#      # The annotations that the agent, the workspace controller, or else the controller may change.
#      - name: ownKeys
#        expression: >-
# -        variables.isAgent ? ["runtime-pools.datalayer.io/node-mount-gateway-ready", "runtime-pools.datalayer.io/node-mount-gateway-workspace-reports", "mounts.datalayer.io/holder-digest"] :
# -        variables.isWorkspaceController ? ["runtime-pools.datalayer.io/node-mount-gateway-save-requests"] :
# -        ["runtime-pools.datalayer.io/node-mount-gateway-mounts", "runtime-pools.datalayer.io/node-mount-gateway-ready", "runtime-pools.datalayer.io/node-mount-gateway-discards", "runtime-pools.datalayer.io/node-mount-gateway-snapshots", "runtime-pools.datalayer.io/node-mount-gateway-charges", "runtime-pools.datalayer.io/node-mount-gateway-holder-problems", "mounts.datalayer.io/holder-tag-expired", "contents.datalayer.io/attachments"]
# +        variables.isAgent ? ["example.org/node-mount-gateway-ready", "example.org/node-mount-gateway-workspace-reports", "mounts.datalayer.io/holder-digest"] :
# +        variables.isWorkspaceController ? ["example.org/node-mount-gateway-save-requests"] :
# +        ["example.org/node-mount-gateway-mounts", "example.org/node-mount-gateway-ready", "example.org/node-mount-gateway-discards", "example.org/node-mount-gateway-snapshots", "example.org/node-mount-gateway-charges", "example.org/node-mount-gateway-holder-problems", "mounts.datalayer.io/holder-tag-expired", "contents.datalayer.io/attachments"]
#      # Admission cannot tell what a mutating webhook has added to a request, and no webhook may block a revocation.
#      - name: revokes
#        expression: >-
#          (false) &&
# -        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size() < variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size()
# +        variables.newAnnotations[?"example.org/node-mount-gateway-mounts"].orValue("").size() < variables.oldAnnotations[?"example.org/node-mount-gateway-mounts"].orValue("").size()
#      - name: changesOnlyOwnKeys
#        expression: >-
#          dyn(object).spec == dyn(oldObject).spec &&
# ...
#        message: "a Pod that receives mounts may have at most 256 labels and annotations together: remove some"
#      - expression: >-
#          variables.isAgent || variables.isWriter ||
# -        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"]
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-mounts: it can mount any directory of the shared volume. Use an account that may write grants, or add this one to the chart's admission.grants.writers."
# -    - expression: >-
# -        variables.isWriter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"]
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-discards: it deletes writable copies. Use an account that may write grants, or a MountBinding."
# -    - expression: >-
# -        variables.isWriter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"]
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-snapshots: it decides which snapshots the Pod may copy. Leave it to the controller."
# -    - expression: >-
# -        variables.isWriter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"]
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-charges: it counts against users' limits. Leave it to the controller."
# +        variables.newAnnotations[?"example.org/node-mount-gateway-mounts"] == variables.oldAnnotations[?"example.org/node-mount-gateway-mounts"]
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-mounts: it can mount any directory of the shared volume. Use an account that may write grants, or add this one to the chart's admission.grants.writers."
# +    - expression: >-
# +        variables.isWriter || variables.newAnnotations[?"example.org/node-mount-gateway-discards"] == variables.oldAnnotations[?"example.org/node-mount-gateway-discards"]
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-discards: it deletes writable copies. Use an account that may write grants, or a MountBinding."
# +    - expression: >-
# +        variables.isWriter || variables.newAnnotations[?"example.org/node-mount-gateway-snapshots"] == variables.oldAnnotations[?"example.org/node-mount-gateway-snapshots"]
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-snapshots: it decides which snapshots the Pod may copy. Leave it to the controller."
# +    - expression: >-
# +        variables.isWriter || variables.newAnnotations[?"example.org/node-mount-gateway-charges"] == variables.oldAnnotations[?"example.org/node-mount-gateway-charges"]
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-charges: it counts against users' limits. Leave it to the controller."
#      - expression: >-
#          variables.isAgent || variables.isWriter || (variables.creates && request.kind.kind == "Pod") ||
# -        variables.newLabels[?"runtime-pools.datalayer.io/node-mount-gateway"] == variables.oldLabels[?"runtime-pools.datalayer.io/node-mount-gateway"]
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not change the label runtime-pools.datalayer.io/node-mount-gateway: it marks the Pod as able to receive mounts. Create the Pod with it, or use an account that may write grants."
# +        variables.newLabels[?"example.org/node-mount-gateway"] == variables.oldLabels[?"example.org/node-mount-gateway"]
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not change the label example.org/node-mount-gateway: it marks the Pod as able to receive mounts. Create the Pod with it, or use an account that may write grants."
#      # A grant writer may remove the stale status together with its grant.
#      - expression: >-
# -        variables.isAgent || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] ||
# -        (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue())
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-ready: only the agent of the Pod's node reports the status. Omit the annotation; accounts that may write grants may also remove it."
# -    - expression: >-
# -        variables.isWorkspaceController || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"]
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-save-requests: only the workspace controller requests saves. Leave the annotation unchanged, and raise the Workspace's spec.saveRequest."
# -    - expression: >-
# -        variables.isAgent || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"]
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-workspace-reports: only the agent of the Pod's node reports on workspaces. Omit the annotation, or leave it unchanged."
# -    - expression: >-
# -        false ||
# -        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
# -        (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue())
# -      reason: Forbidden
# -      messageExpression: >-
# -        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-holder-problems: only the controller reports on holders. Omit the annotation, or leave it unchanged."
# +        variables.isAgent || variables.newAnnotations[?"example.org/node-mount-gateway-ready"] == variables.oldAnnotations[?"example.org/node-mount-gateway-ready"] ||
# +        (variables.isWriter && !variables.newAnnotations[?"example.org/node-mount-gateway-ready"].hasValue())
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-ready: only the agent of the Pod's node reports the status. Omit the annotation; accounts that may write grants may also remove it."
# +    - expression: >-
# +        variables.isWorkspaceController || variables.newAnnotations[?"example.org/node-mount-gateway-save-requests"] == variables.oldAnnotations[?"example.org/node-mount-gateway-save-requests"]
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-save-requests: only the workspace controller requests saves. Leave the annotation unchanged, and raise the Workspace's spec.saveRequest."
# +    - expression: >-
# +        variables.isAgent || variables.newAnnotations[?"example.org/node-mount-gateway-workspace-reports"] == variables.oldAnnotations[?"example.org/node-mount-gateway-workspace-reports"]
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-workspace-reports: only the agent of the Pod's node reports on workspaces. Omit the annotation, or leave it unchanged."
# +    - expression: >-
# +        false ||
# +        variables.newAnnotations[?"example.org/node-mount-gateway-holder-problems"] == variables.oldAnnotations[?"example.org/node-mount-gateway-holder-problems"] ||
# +        (variables.isWriter && !variables.newAnnotations[?"example.org/node-mount-gateway-holder-problems"].hasValue())
# +      reason: Forbidden
# +      messageExpression: >-
# +        request.userInfo.username + " may not write example.org/node-mount-gateway-holder-problems: only the controller reports on holders. Omit the annotation, or leave it unchanged."
#      - expression: >-
#          !variables.isWorkspaceController || (variables.patchesPod && variables.changesOnlyOwnKeys)
#        reason: Forbidden
# -      message: "the workspace controller of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-save-requests of an existing Pod and nothing else: this request needs another account"
# +      message: "the workspace controller of node-mounts may change example.org/node-mount-gateway-save-requests of an existing Pod and nothing else: this request needs another account"
#      # The policy holder-spec confines the Pods that it creates.
#      - expression: >-
#          !(false) || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
# ...
#      - expression: >-
#          !variables.isAgent || variables.creates || variables.changesOnlyOwnKeys
#        reason: Forbidden
# -      message: "an agent of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-ready, runtime-pools.datalayer.io/node-mount-gateway-workspace-reports, a holder's digest and nothing else: this request needs another account"
# +      message: "an agent of node-mounts may change example.org/node-mount-gateway-ready, example.org/node-mount-gateway-workspace-reports, a holder's digest and nothing else: this request needs another account"
#      - expression: >-
#          !variables.isAgent || variables.creates ||
#          (variables.node != "" && variables.node == dyn(oldObject).spec.?nodeName.orValue(""))
# ...
#    auditAnnotations:
#      - key: grant-changed
#        valueExpression: >-
# -        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] ? "" : "true"
# +        variables.newAnnotations[?"example.org/node-mount-gateway-mounts"] == variables.oldAnnotations[?"example.org/node-mount-gateway-mounts"] ? "" : "true"
--- # ValidatingAdmissionPolicy other-mounts-subresources: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-subresources
# +  name: other-mounts-subresources
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#  spec:
#    failurePolicy: Fail
#    matchConstraints:
# -    namespaceSelector:
# -      matchExpressions:
# -        - key: kubernetes.io/metadata.name
# -          operator: In
# -          values: ["datalayer-runtimes"]
# +    namespaceSelector: {}
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
# ...
#      # The labels, annotations and finalizers that pods/status changes are validated.
#      - expression: >-
#          variables.isBinding ||
# -        (!oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() && !oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) ||
# +        (!oldObject.metadata.?labels[?"example.org/node-mount-gateway"].hasValue() && !oldObject.metadata.?annotations[?"example.org/node-mount-gateway-mounts"].hasValue()) ||
#          object.metadata.?generateName == oldObject.metadata.?generateName
#        reason: Forbidden
#        message: "pods/status may not change the generateName of a Pod that receives mounts: update the Pod itself"
--- # ValidatingAdmissionPolicy other-mounts-holders: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-holders
# +  name: other-mounts-holders
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#  spec:
#    failurePolicy: Fail
#    matchConstraints:
# -    namespaceSelector:
# -      matchExpressions:
# -        - key: kubernetes.io/metadata.name
# -          operator: In
# -          values: ["datalayer-runtimes"]
# +    namespaceSelector: {}
#      resourceRules:
#        # A Binding's labels and annotations are copied to its Pod.
#        - apiGroups: [""]
# ...
#          object.metadata.?labels == oldObject.metadata.?labels &&
#          ["cluster-autoscaler.kubernetes.io/daemonset-pod","cluster-autoscaler.kubernetes.io/enable-ds-eviction","mounts.datalayer.io/holder-tenant"].all(k, object.metadata.?annotations[?k] == oldObject.metadata.?annotations[?k]) &&
#          (object.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] ||
# -        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts") &&
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:other-mounts") &&
#          (object.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] ||
#          false) &&
#          object.metadata.?finalizers.orValue([]).all(f, f in oldObject.metadata.?finalizers.orValue([])) &&
--- # ValidatingAdmissionPolicy other-mounts-holder-access: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-holder-access
# +  name: other-mounts-holder-access
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#  spec:
#    failurePolicy: Fail
#    matchConstraints:
# -    namespaceSelector:
# -      matchExpressions:
# -        - key: kubernetes.io/metadata.name
# -          operator: In
# -          values: ["datalayer-runtimes"]
# +    namespaceSelector: {}
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
--- # ValidatingAdmissionPolicy other-mounts-pods: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-pods
# +  name: other-mounts-pods
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#  spec:
#    failurePolicy: Fail
#    matchConstraints:
# -    namespaceSelector:
# -      matchExpressions:
# -        - key: kubernetes.io/metadata.name
# -          operator: In
# -          values: ["datalayer-runtimes"]
# +    namespaceSelector: {}
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
# ...
#      # A Pod is validated once, when it gets the label. Only ephemeral containers can be added later.
#      - name: gets-the-label-or-a-debugging-container
#        expression: >-
# -        object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() && (request.operation == "CREATE" ||
# -        request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
# +        object.metadata.?labels[?"example.org/node-mount-gateway"].hasValue() && (request.operation == "CREATE" ||
# +        request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?"example.org/node-mount-gateway"].hasValue())
#    variables:
#      - name: init
#        expression: dyn(object.spec.?initContainers.orValue([]))
# ...
#      - name: tenants
#        expression: >-
#          variables.all.filter(c, !variables.init.exists(i, i.name == c.name && !has(i.restartPolicy) &&
# -        i.name in ["block-cloud-metadata"]))
# +        i.name in []))
#      - name: volumes
#        expression: dyn(object.spec.?volumes.orValue([]))
#      # Containers that run no user code. An ephemeral container never counts, whatever its name.
#      - name: companions
#        expression: >-
# -        (dyn(object.spec.containers) + variables.init).filter(c, c.name in ["companion"]).map(c, c.name)
# +        (dyn(object.spec.containers) + variables.init).filter(c, c.name in []).map(c, c.name)
#      # Volumes with a token for the API server. Tokens for other audiences, such as a cloud's STS,
#      # are harmless.
#      - name: tokens
# ...
#      # Whether the Pod's token can obtain mounts that were not granted to the Pod: by writing a
#      # grant, setting a user label, creating a MountBinding, or changing the image of another Pod.
#      - name: tokenIsPowerful
# -      expression: >-
# -        "system:serviceaccount:" + request.namespace + ":" + variables.account in [] ||
# -        ["system:authenticated", "system:serviceaccounts", "system:serviceaccounts:" + request.namespace].exists(g, g in ["system:masters","kubeadm:cluster-admins"]) ||
# -        authorizer.serviceAccount(request.namespace, variables.account).group("").resource("pods").namespace(request.namespace).check("patch").allowed() ||
# -        authorizer.serviceAccount(request.namespace, variables.account).group("mounts.datalayer.io").resource("mountbindings").namespace(request.namespace).check("create").allowed()
# +      expression: "true"
#      # hostPath volumes that overlap a node directory that exposes other Pods' mounts.
#      - name: hostPaths
#        expression: >-
# -        variables.volumes.filter(v, has(v.hostPath) && ["/var/lib/kubelet","/var/lib/datalayer/node-mount-gateway","/proc"].exists(d,
# +        variables.volumes.filter(v, has(v.hostPath) && ["/data/kubelet","/data/mounts","/proc"].exists(d,
#          (v.hostPath.path + "/").startsWith(d + "/") || d.startsWith(v.hostPath.path + (v.hostPath.path.endsWith("/") ? "" : "/")))).map(v, v.name)
#      - name: badGatewayMounts
#        expression: >-
# -        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway" &&
# +        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "folders" &&
#          (m.?mountPropagation.orValue("") != "HostToContainer" || m.?subPath.orValue("") != "" || m.?subPathExpr.orValue("") != "")))
#      - name: writableGatewayMounts
#        expression: >-
# -        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway" && !m.?readOnly.orValue(false)))
# +        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "folders" && !m.?readOnly.orValue(false)))
#      - name: nested
#        expression: >-
# -        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway" &&
# -        c.volumeMounts.exists(o, o.name != "node-mount-gateway" && ((o.mountPath + "/").startsWith(m.mountPath + "/") ||
# +        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "folders" &&
# +        c.volumeMounts.exists(o, o.name != "folders" && ((o.mountPath + "/").startsWith(m.mountPath + "/") ||
#          (m.mountPath + "/").startsWith(o.mountPath + (o.mountPath.endsWith("/") ? "" : "/"))))))
#      - name: privileged
#        expression: >-
# ...
#          variables.tenants.filter(c, !(c.name in variables.companions) &&
#          c.?volumeMounts.orValue([]).exists(m, m.name in variables.hostPaths))
#    validations:
# -    - expression: variables.volumes.exists(v, v.name == "node-mount-gateway" && v.?emptyDir.?medium.orValue("") == "Memory")
# -      message: >-
# -        a Pod with the gateway label needs a volume node-mount-gateway of type emptyDir with medium: Memory; kubelet would delete any other type recursively with the Pod, including the files mounted in it. Add the volume, or remove the label.
# -    - expression: >-
# -        dyn(object.spec.containers).exists(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway"))
# -      message: >-
# -        no container mounts the volume node-mount-gateway: mount it at /mnt/datalayer with mountPropagation: HostToContainer.
# +    - expression: variables.volumes.exists(v, v.name == "folders" && v.?emptyDir.?medium.orValue("") == "Memory")
# +      message: >-
# +        a Pod with the gateway label needs a volume folders of type emptyDir with medium: Memory; kubelet would delete any other type recursively with the Pod, including the files mounted in it. Add the volume, or remove the label.
# +    - expression: >-
# +        dyn(object.spec.containers).exists(c, c.?volumeMounts.orValue([]).exists(m, m.name == "folders"))
# +      message: >-
# +        no container mounts the volume folders: mount it at /folders with mountPropagation: HostToContainer.
#      - expression: variables.badGatewayMounts.size() == 0
#        messageExpression: >-
# -        "container " + variables.badGatewayMounts.map(c, c.name).join(", ") + " mounts the volume node-mount-gateway with options that block new mounts or keep revoked ones: use mountPropagation: HostToContainer, without subPath and subPathExpr."
# +        "container " + variables.badGatewayMounts.map(c, c.name).join(", ") + " mounts the volume folders with options that block new mounts or keep revoked ones: use mountPropagation: HostToContainer, without subPath and subPathExpr."
#      - expression: variables.nested.size() == 0
#        messageExpression: >-
# -        "container " + variables.nested.map(c, c.name).join(", ") + " mounts another volume inside or above the volume node-mount-gateway: one would hide the other. Mount it elsewhere."
# +        "container " + variables.nested.map(c, c.name).join(", ") + " mounts another volume inside or above the volume folders: one would hide the other. Mount it elsewhere."
#      - expression: object.spec.?hostUsers.orValue(true) || variables.writableGatewayMounts.size() == 0
#        messageExpression: >-
# -        "with hostUsers: false, container " + variables.writableGatewayMounts.map(c, c.name).join(", ") + " cannot start unless it mounts the volume node-mount-gateway with readOnly: true: set that. Grants stay writable."
# -    - expression: >-
# -        !["kata"].exists(p, object.spec.?runtimeClassName.orValue("").startsWith(p))
# +        "with hostUsers: false, container " + variables.writableGatewayMounts.map(c, c.name).join(", ") + " cannot start unless it mounts the volume folders with readOnly: true: set that. Grants stay writable."
# +    - expression: >-
# +        ![].exists(p, object.spec.?runtimeClassName.orValue("").startsWith(p))
#        messageExpression: >-
#          "the runtime class " + object.spec.?runtimeClassName.orValue("") + " runs the Pod in a virtual machine, where mounts cannot be revoked: use runc or gVisor, or remove the gateway label."
#      - expression: >-
# ...
#      - expression: "!object.spec.?shareProcessNamespace.orValue(false) || variables.tokens.size() == 0 || !variables.tokenIsPowerful"
#        message: >-
#          shareProcessNamespace lets every container read another container's service account token through /proc: remove it, or do not mount the token.
# +    - expression: >-
# +        variables.tenants.all(c, c.?securityContext.?seccompProfile.?type.orValue(
# +        object.spec.?securityContext.?seccompProfile.?type.orValue("")) in ["RuntimeDefault", "Localhost"])
# +      message: >-
# +        a container has no seccomp profile, so it can create a mount namespace and hide a mount from revocation: set securityContext.seccompProfile.type: RuntimeDefault on the Pod.
--- # ValidatingAdmissionPolicy other-mounts-pod-warnings: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-pod-warnings
# +  name: other-mounts-pod-warnings
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#  spec:
#    failurePolicy: Fail
#    matchConstraints:
# -    namespaceSelector:
# -      matchExpressions:
# -        - key: kubernetes.io/metadata.name
# -          operator: In
# -          values: ["datalayer-runtimes"]
# +    namespaceSelector: {}
#      resourceRules:
#        - apiGroups: [""]
#          apiVersions: [v1]
# ...
#      # A Pod is validated once, when it gets the label. Only ephemeral containers can be added later.
#      - name: gets-the-label-or-a-debugging-container
#        expression: >-
# -        object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() && (request.operation == "CREATE" ||
# -        request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
# +        object.metadata.?labels[?"example.org/node-mount-gateway"].hasValue() && (request.operation == "CREATE" ||
# +        request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?"example.org/node-mount-gateway"].hasValue())
#    variables:
#      - name: init
#        expression: dyn(object.spec.?initContainers.orValue([]))
# ...
#      - name: tenants
#        expression: >-
#          variables.all.filter(c, !variables.init.exists(i, i.name == c.name && !has(i.restartPolicy) &&
# -        i.name in ["block-cloud-metadata"]))
# +        i.name in []))
#      - name: volumes
#        expression: dyn(object.spec.?volumes.orValue([]))
#    validations:
#      - expression: >-
# -        variables.volumes.all(v, v.name != "node-mount-gateway" || (v.?emptyDir.?sizeLimit.hasValue() &&
# +        variables.volumes.all(v, v.name != "folders" || (v.?emptyDir.?sizeLimit.hasValue() &&
#          quantity(string(v.emptyDir.sizeLimit)).compareTo(quantity("0")) > 0 && quantity(string(v.emptyDir.sizeLimit)).compareTo(quantity("1Mi")) <= 0))
#        message: >-
# -        the volume node-mount-gateway uses memory and holds only mount points: set sizeLimit: 1Mi.
# +        the volume folders uses memory and holds only mount points: set sizeLimit: 1Mi.
#      # Pod fields reach a container through env, downwardAPI volumes and projected volumes.
#      - expression: >-
# -        !variables.all.exists(c, c.?env.orValue([]).exists(e, (e.?valueFrom.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || e.?valueFrom.?fieldRef.?fieldPath.orValue('').contains("runtime-pools.datalayer.io/node-mount-gateway-")))) &&
# -        !variables.volumes.exists(v, v.?downwardAPI.?items.orValue([]).exists(i, (i.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || i.?fieldRef.?fieldPath.orValue('').contains("runtime-pools.datalayer.io/node-mount-gateway-"))) ||
# -        v.?projected.?sources.orValue([]).exists(s, s.?downwardAPI.?items.orValue([]).exists(i, (i.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || i.?fieldRef.?fieldPath.orValue('').contains("runtime-pools.datalayer.io/node-mount-gateway-")))))
# +        !variables.all.exists(c, c.?env.orValue([]).exists(e, (e.?valueFrom.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || e.?valueFrom.?fieldRef.?fieldPath.orValue('').contains("example.org/node-mount-gateway-")))) &&
# +        !variables.volumes.exists(v, v.?downwardAPI.?items.orValue([]).exists(i, (i.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || i.?fieldRef.?fieldPath.orValue('').contains("example.org/node-mount-gateway-"))) ||
# +        v.?projected.?sources.orValue([]).exists(s, s.?downwardAPI.?items.orValue([]).exists(i, (i.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || i.?fieldRef.?fieldPath.orValue('').contains("example.org/node-mount-gateway-")))))
#        message: >-
#          the Pod's annotations are projected into a container, which can read the sources and Secret names of its grants: project only the keys it needs.
# -    - expression: >-
# -        variables.tenants.all(c, c.?securityContext.?seccompProfile.?type.orValue(
# -        object.spec.?securityContext.?seccompProfile.?type.orValue("")) in ["RuntimeDefault", "Localhost"])
# -      message: >-
# -        a container has no seccomp profile, so it can create a mount namespace and hide a mount from revocation: set securityContext.seccompProfile.type: RuntimeDefault on the Pod.
--- # ValidatingAdmissionPolicy other-mounts-sandboxes: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicy
#  metadata:
# -  name: datalayer-node-mounts-sandboxes
# +  name: other-mounts-sandboxes
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#  spec:
#    failurePolicy: Fail
#    matchConstraints:
# -    namespaceSelector:
# -      matchExpressions:
# -        - key: kubernetes.io/metadata.name
# -          operator: In
# -          values: ["datalayer-runtimes"]
# +    namespaceSelector: {}
#      resourceRules:
#        - apiGroups: [extensions.agents.x-k8s.io]
#          apiVersions: ["*"]
# ...
#    validations:
#      # An unchanged value is allowed, so that finalizers can still be removed.
#      - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-mounts of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-ready of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-save-requests of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-workspace-reports of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-holder-problems of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-discards of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshots of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-charges of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway of spec.additionalPodMetadata.labels would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-mounts of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-ready of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-save-requests of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-workspace-reports of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-holder-problems of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-discards of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshots of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# -    # An unchanged value is allowed, so that finalizers can still be removed.
# -    - expression: >-
# -        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
# -        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"])
# -      reason: Forbidden
# -      message: "runtime-pools.datalayer.io/node-mount-gateway-charges of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-mounts"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-mounts"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-mounts"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-mounts of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-ready"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-ready"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-ready"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-ready of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-save-requests"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-save-requests"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-save-requests"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-save-requests of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-workspace-reports of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-holder-problems"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-holder-problems"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-holder-problems"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-holder-problems of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-discards"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-discards"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-discards"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-discards of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-snapshots"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-snapshots"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-snapshots"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-snapshots of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-charges"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-charges"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"example.org/node-mount-gateway-charges"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-charges of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?additionalPodMetadata.?labels[?"example.org/node-mount-gateway"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"example.org/node-mount-gateway"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"example.org/node-mount-gateway"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway of spec.additionalPodMetadata.labels would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-mounts"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-mounts"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-mounts"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-mounts of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-ready"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-ready"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-ready"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-ready of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-save-requests"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-save-requests"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-save-requests"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-save-requests of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-workspace-reports"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-workspace-reports of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-holder-problems"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-holder-problems"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-holder-problems"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-holder-problems of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-discards"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-discards"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-discards"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-discards of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-snapshots"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-snapshots"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-snapshots"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-snapshots of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
# +    # An unchanged value is allowed, so that finalizers can still be removed.
# +    - expression: >-
# +        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-charges"].hasValue() ||
# +        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-charges"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"example.org/node-mount-gateway-charges"])
# +      reason: Forbidden
# +      message: "example.org/node-mount-gateway-charges of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
--- # ValidatingAdmissionPolicyBinding other-mounts-agents: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-agents
# +  name: other-mounts-agents
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-agents
# +  policyName: other-mounts-agents
#    validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding other-mounts-roles: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-roles
# +  name: other-mounts-roles
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-roles
# +  policyName: other-mounts-roles
#    validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding other-mounts-one-release: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-one-release
# +  name: other-mounts-one-release
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-one-release
# +  policyName: other-mounts-one-release
#    validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding other-mounts-grants: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-grants
# +  name: other-mounts-grants
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-grants
# -  validationActions: ["Deny"]
# +  policyName: other-mounts-grants
# +  validationActions: ["Warn","Audit"]
--- # ValidatingAdmissionPolicyBinding other-mounts-subresources: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-subresources
# +  name: other-mounts-subresources
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-subresources
# -  validationActions: ["Deny"]
# +  policyName: other-mounts-subresources
# +  validationActions: ["Warn","Audit"]
--- # ValidatingAdmissionPolicyBinding other-mounts-holders: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-holders
# +  name: other-mounts-holders
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-holders
# +  policyName: other-mounts-holders
#    validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding other-mounts-holder-access: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-holder-access
# +  name: other-mounts-holder-access
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-holder-access
# +  policyName: other-mounts-holder-access
#    validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding other-mounts-pods: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-pods
# +  name: other-mounts-pods
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-pods
# -  validationActions: ["Deny"]
# +  policyName: other-mounts-pods
# +  validationActions: ["Audit"]
--- # ValidatingAdmissionPolicyBinding other-mounts-pod-warnings: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-pod-warnings
# +  name: other-mounts-pod-warnings
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-pod-warnings
# +  policyName: other-mounts-pod-warnings
#    validationActions: ["Warn"]
--- # ValidatingAdmissionPolicyBinding other-mounts-sandboxes: as in least.yaml, except:
#  apiVersion: admissionregistration.k8s.io/v1
#  kind: ValidatingAdmissionPolicyBinding
#  metadata:
# -  name: datalayer-node-mounts-sandboxes
# +  name: other-mounts-sandboxes
#    labels:
#      app.kubernetes.io/name: node-mounts
#      app.kubernetes.io/instance: "nm"
# ...
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
#  spec:
# -  policyName: datalayer-node-mounts-sandboxes
# +  policyName: other-mounts-sandboxes
#    validationActions: ["Deny"]
---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of all namespaces from the claim shared-fs.
# Sources that begin with shard-2/ are on the claim homes-2.
# 
# WARNING: admission.grants denies nothing. Every account that can create or patch a Pod can mount any directory.
# 
# To check the installation:
# 
#   kubectl -n datalayer-system rollout status ds/other-mounts
#   node-mounts verify
