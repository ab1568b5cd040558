--- # NetworkPolicy datalayer-node-mounts: as in least.yaml, except:
#                - key: kubernetes.io/metadata.name
#                  operator: NotIn
#                  values: ["datalayer-runtimes"]
# +        - ipBlock:
# +            cidr: 10.1.0.0/16
# +        - ipBlock:
# +            cidr: fd00::/64
#        ports:
#          - protocol: TCP
#            port: 9808
# ...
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
# +            cidr: 10.0.0.1/32
---
# Source: node-mounts/templates/supervisor.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "datalayer-node-mounts-supervisor"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: supervisor
  policyTypes: [Ingress, Egress]
  # The agent connects through the unix socket.
  ingress: []
  egress:
    - ports:
      - port: 53
        protocol: UDP
      - port: 53
        protocol: TCP
    - ports:
      - port: 53
        protocol: UDP
      - port: 53
        protocol: TCP
      to:
      - ipBlock:
          cidr: 169.254.20.10/32
    # Buckets. A tenant's Secret specifies the endpoint, and its host name can resolve to any
    # address, so sensitive addresses are excluded.
    - ports:
        - protocol: TCP
          port: 3128
        - protocol: TCP
          port: 9000
      to:
        - ipBlock:
            cidr: 0.0.0.0/0
            except:
              - 169.254.0.0/16
              - 100.100.100.200/32
              - 168.63.129.16/32
              - 192.0.0.192/32
              - 10.1.0.0/16
              - 10.0.0.1/32
        - ipBlock:
            cidr: ::/0
            except:
              - fe80::/10
              - fec0::/10
              - fd00:ec2::254/128
              - fd20:ce::254/128
              - fd00::/64
--- # ResourceQuota datalayer-node-mounts-critical-pods: as in least.yaml
--- # ServiceAccount datalayer-node-mounts: as in least.yaml
--- # Role datalayer-node-mounts: as in least.yaml
--- # Role datalayer-node-mounts-events: as in least.yaml
---
# Source: node-mounts/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-credentials
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
---
# Source: node-mounts/templates/supervisor.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "datalayer-node-mounts-supervisor"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  # The agent locates its node's supervisor by Pod UID.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
--- # RoleBinding datalayer-node-mounts: as in least.yaml
--- # RoleBinding datalayer-node-mounts-events: as in least.yaml
---
# Source: node-mounts/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: datalayer-node-mounts-credentials
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-credentials"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/supervisor.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "datalayer-node-mounts-supervisor"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-supervisor"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts"
    namespace: "datalayer-system"
--- # DaemonSet datalayer-node-mounts: as in least.yaml, except:
#            copyOnWrite:
#              enabled: false
#              maxPause: 10s
# -          credentials: false
# +          credentials: true
#            driver:
#              gatewayOnly: true
#            events: true
# ...
#                enabled: false
#                sandboxOnlySize: 5Gi
#              bucket:
# -              allow: []
# -              cacheSize: 1Gi
# -              deny: null
# -              enabled: false
# -              endpointURL: ""
# -              insecure: false
# -              memory: 512Mi
# -              pathStyle: true
# +              allow:
# +              - minio.example.org
# +              - 10.0.0.7:9000
# +              caFile: /etc/node-mounts/s3-ca/ca.crt
# +              cacheSize: 2Gi
# +              deny:
# +              - 10.0.0.0/8
# +              - 10.1.0.0/16
# +              - fd00::/64
# +              enabled: true
# +              endpointURL: https://minio.example.org:9000
# +              insecure: true
# +              memory: 768Mi
# +              pathStyle: false
#                program: /usr/local/bin/node-mounts-s3
# -              proxy: ""
# -              region: ""
# +              proxy: http://proxy.example.org:3128
# +              region: eu-west-1
#              git:
#                allow: []
#                checkoutFiles: 200000
#                checkoutSize: 2Gi
#                checkoutsKept: 10Gi
# -              deny: null
# +              deny:
# +              - 10.1.0.0/16
# +              - fd00::/64
#                enabled: false
#                memory: 256Mi
#                proxy: ""
# ...
#              allowInsecure: false
#              host: ""
#            sharedVolume:
# -            claimName: shared-fs
# +            claimName: ""
#              extra: {}
#              mountPath: /mnt/shared-fs
#            store:
# ...
#              sameAs: ""
#              secret: ""
#              url: ""
# -          supervisor: ""
# +          supervisor: datalayer-system/app.kubernetes.io/component=supervisor,app.kubernetes.io/instance=nm,app.kubernetes.io/name=node-mounts
#      spec:
#        priorityClassName: "system-node-critical"
#        nodeSelector:
# ...
#              - name: kubelet
#                mountPath: /var/lib/kubelet
#                mountPropagation: Bidirectional
# -            - name: shared
# -              mountPath: /mnt/shared-fs
# -              mountPropagation: HostToContainer
#              - name: config
#                mountPath: /etc/node-mounts/agent
#                readOnly: true
# ...
#                mountPath: /run/node-mounts-layout
#              - name: tmp
#                mountPath: /tmp
# +            - name: s3-ca
# +              mountPath: /etc/node-mounts/s3-ca
# +              readOnly: true
#        volumes:
#          - name: root
#            hostPath:
# ...
#            hostPath:
#              path: /var/lib/kubelet
#              type: Directory
# -        - name: shared
# -          persistentVolumeClaim:
# -            claimName: "shared-fs"
#          - name: config
#            downwardAPI:
#              defaultMode: 0400
# ...
#          - name: tmp
#            emptyDir:
#              sizeLimit: 64Mi
# +        - name: s3-ca
# +          configMap:
# +            name: "roots"
---
# Source: node-mounts/templates/supervisor.yaml
# Runs the FUSE processes, so that they outlive the agent. The agent passes it each binary, and it
# does not use the Kubernetes API. OnDelete: replacing it stops all those processes, so the
# administrator chooses when.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: "datalayer-node-mounts-supervisor"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: supervisor
spec:
  minReadySeconds: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: supervisor
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: supervisor
      annotations:
        kubectl.kubernetes.io/default-container: supervisor
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      priorityClassName: "system-node-critical"
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The shutdown delay and the children's grace period, plus time to kill them and log the result.
      terminationGracePeriodSeconds: 100
      securityContext:
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: supervisor
          image: "ghcr.io/datalayer/node-mounts:0.1.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-supervisor]
          args:
            - --socket=/run/node-mounts-supervisor/supervisor.sock
            - --cache-root=/var/cache/node-mounts-supervisor
            - --shutdown-delay=30s
            - --grace=60s
            - --log-level=debug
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
          resources:
            requests:
              cpu: 1
              memory: 4Gi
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
--- # ValidatingAdmissionPolicy datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-one-release: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-grants: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holders: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holder-access: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pods: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pod-warnings: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-sandboxes: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-one-release: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-grants: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holders: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holder-access: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pods: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pod-warnings: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-sandboxes: as in least.yaml
---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of datalayer-runtimes.
# 
# Grants may be written by cluster admins. Add accounts to admission.grants.writers.
# 
# Buckets and bridges are served by processes in ds/datalayer-node-mounts-supervisor. Upgrades do not restart it, because
# that breaks open files. To update a node's supervisor, drain the node if you can, then delete the Pod. It serves its
# mounts for 30 more seconds, and uploads pending writes. Reads then fail for about a second, and files that
# were open must be reopened:
# 
#   kubectl -n datalayer-system delete pod --field-selector spec.nodeName=NODE -l app.kubernetes.io/component=supervisor,app.kubernetes.io/instance=nm,app.kubernetes.io/name=node-mounts
# 
# `node-mounts verify` reports supervisors that are older than their agent.
# 
# To check the installation:
# 
#   kubectl -n datalayer-system rollout status ds/datalayer-node-mounts
#   node-mounts verify
