--- # NetworkPolicy datalayer-node-mounts: as in least.yaml
--- # NetworkPolicy datalayer-node-mounts-supervisor: as in buckets.yaml, except:
#        to:
#        - ipBlock:
#            cidr: 169.254.20.10/32
# -    # Buckets. A tenant's Secret specifies the endpoint, and its host name can resolve to any
# -    # address, so sensitive addresses are excluded.
# -    - ports:
# -        - protocol: TCP
# -          port: 3128
# -        - protocol: TCP
# -          port: 9000
# -      to:
# -        - ipBlock:
# -            cidr: 0.0.0.0/0
# -            except:
# -              - 169.254.0.0/16
# -              - 100.100.100.200/32
# -              - 168.63.129.16/32
# -              - 192.0.0.192/32
# -              - 10.1.0.0/16
# -              - 10.0.0.1/32
# -        - ipBlock:
# -            cidr: ::/0
# -            except:
# -              - fe80::/10
# -              - fec0::/10
# -              - fd00:ec2::254/128
# -              - fd20:ce::254/128
# -              - fd00::/64
# +    # The relay.
# +    - ports:
# +        - protocol: TCP
# +          port: 443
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
  name: datalayer-node-mounts-sandboxes
  namespace: datalayer-runtimes
rules:
  - apiGroups: [agents.x-k8s.io]
    resources: [sandboxes]
    verbs: [get]
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxclaims]
    verbs: [get]
--- # Role datalayer-node-mounts-supervisor: as in buckets.yaml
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
  name: datalayer-node-mounts-sandboxes
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-sandboxes"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts-supervisor: as in buckets.yaml
--- # DaemonSet datalayer-node-mounts: as in least.yaml, except:
#              maxPause: 10s
#            credentials: false
#            driver:
# -            gatewayOnly: true
# +            gatewayOnly: false
#            events: true
#            kinds:
#              bridge:
# ...
#            namespaces:
#            - datalayer-runtimes
#            nodeMountGateway:
# -            enabled: true
# +            enabled: false
#            pods:
#              annotationPrefix: runtime-pools.datalayer.io
#              mountPath: /mnt/datalayer
# ...
#              volumeName: node-mount-gateway
#            relay:
#              allowInsecure: false
# -            host: ""
# +            host: relay.example.org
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
# +            - name: csi
# +              mountPath: /csi
#              - name: config
#                mountPath: /etc/node-mounts/agent
#                readOnly: true
# ...
#                mountPath: /run/node-mounts-layout
#              - name: tmp
#                mountPath: /tmp
# +        # Registers the driver's socket with kubelet.
# +        - name: registrar
# +          image: "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0"
# +          imagePullPolicy: IfNotPresent
# +          terminationMessagePolicy: FallbackToLogsOnError
# +          args:
# +            - --csi-address=/csi/csi.sock
# +            - --kubelet-registration-path=/var/lib/kubelet/plugins/local.csi.datalayer.io/csi.sock
# +          securityContext:
# +            runAsUser: 0
# +            runAsGroup: 0
# +            allowPrivilegeEscalation: false
# +            readOnlyRootFilesystem: true
# +            capabilities:
# +              drop: [ALL]
# +          resources:
# +            requests:
# +              cpu: 1m
# +              memory: 16Mi
# +            limits:
# +              memory: 64Mi
# +          volumeMounts:
# +            - name: csi
# +              mountPath: /csi
# +            - name: registration
# +              mountPath: /registration
#        volumes:
# +        - name: csi
# +          hostPath:
# +            path: /var/lib/kubelet/plugins/local.csi.datalayer.io
# +            type: DirectoryOrCreate
# +        - name: registration
# +          hostPath:
# +            path: /var/lib/kubelet/plugins_registry
# +            type: DirectoryOrCreate
#          - name: root
#            hostPath:
#              path: /var/lib/datalayer/node-mount-gateway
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
--- # DaemonSet datalayer-node-mounts-supervisor: as in buckets.yaml, except:
#        automountServiceAccountToken: false
#        enableServiceLinks: false
#        # The shutdown delay and the children's grace period, plus time to kill them and log the result.
# -      terminationGracePeriodSeconds: 100
# +      terminationGracePeriodSeconds: 65
#        securityContext:
#          seccompProfile:
#            type: RuntimeDefault
# ...
#              - --socket=/run/node-mounts-supervisor/supervisor.sock
#              - --cache-root=/var/cache/node-mounts-supervisor
#              - --shutdown-delay=30s
# -            - --grace=60s
# -            - --log-level=debug
# +            - --grace=25s
# +            - --log-level=info
#            securityContext:
#              # Starting each child as a separate user requires root and these capabilities, but no
#              # setuid binary.
# ...
#              failureThreshold: 2
#            resources:
#              requests:
# -              cpu: 1
# -              memory: 4Gi
# +              cpu: 20m
# +              memory: 64Mi
#            volumeMounts:
#              - name: socket
#                mountPath: /run/node-mounts-supervisor
---
# Source: node-mounts/templates/csidriver.yaml
# Cluster-scoped, so only one release can install it.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: local.csi.datalayer.io
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  attachRequired: false
  # Makes kubelet report whether a volume is inline. The driver serves only inline volumes.
  podInfoOnMount: true
  volumeLifecycleModes: [Ephemeral]
  fsGroupPolicy: None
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
# WARNING: nodeMountGateway.enabled is false, so the agents mount no grants.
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
