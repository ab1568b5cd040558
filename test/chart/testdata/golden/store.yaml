--- # NetworkPolicy datalayer-node-mounts-workspaces-exports: as in controller.yaml, except:
#              matchExpressions:
#                - key: kubernetes.io/metadata.name
#                  operator: NotIn
# -                values: ["datalayer-runtimes","elsewhere"]
# +                values: ["datalayer-runtimes"]
#          # or from its own address or a node's, which the chart cannot know. Some network plugins also match Pods with these.
#          - ipBlock:
#              cidr: 0.0.0.0/0
--- # NetworkPolicy datalayer-node-mounts: as in least.yaml, except:
#        ports:
#          - protocol: TCP
#            port: 9808
# +        - protocol: TCP
# +          port: 9404
# +        - protocol: TCP
# +          port: 9405
#    egress:
#      - ports:
#        - port: 53
---
# Source: node-mounts/templates/store.yaml
# For the store proxies. A NetworkPolicy applies to all containers of a Pod.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: datalayer-node-mounts-store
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
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [agent, workspaces]
  policyTypes: [Ingress, Egress]
  ingress:
    # Health and metrics.
    - from:
        - namespaceSelector:
            matchExpressions:
              - key: kubernetes.io/metadata.name
                operator: NotIn
                values: ["datalayer-runtimes"]
      ports:
        - protocol: TCP
          port: 9809
  egress:
    # The bucket, and the cloud's token service.
    - ports:
        - protocol: TCP
          port: 443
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
        - ipBlock:
            cidr: ::/0
            except:
              - fe80::/10
              - fec0::/10
              - fd00:ec2::254/128
              - fd20:ce::254/128
        # With some network plugins, an ipBlock matches no Pod.
        - namespaceSelector: {}
--- # ResourceQuota datalayer-node-mounts-critical-pods: as in least.yaml, except:
#      matchExpressions:
#        - scopeName: PriorityClass
#          operator: In
# -        values: ["system-node-critical"]
# +        values: ["system-node-critical","system-cluster-critical"]
--- # PodDisruptionBudget datalayer-node-mounts-controller: as in controller.yaml
--- # PodDisruptionBudget datalayer-node-mounts-workspaces: as in controller.yaml
--- # ServiceAccount datalayer-node-mounts-controller: as in controller.yaml, except:
#      app.kubernetes.io/managed-by: Helm
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
# -  annotations:
# -    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/node-mounts-controller
#  automountServiceAccountToken: false
--- # ServiceAccount datalayer-node-mounts: as in least.yaml
--- # ServiceAccount datalayer-node-mounts-workspaces: as in controller.yaml
--- # CustomResourceDefinition mountbindings.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountsnapshots.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition workspaces.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountexports.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountpolicies.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountrestrictions.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition retaineddata.mounts.datalayer.io: as in controller.yaml
--- # ClusterRole datalayer-node-mounts-workspaces-nodes: as in controller.yaml
--- # ClusterRole node-mounts-user: as in controller.yaml, except:
#    - apiGroups: [""]
#      resources: [namespaces]
#      verbs: [get]
# -  # The second verb subjects the holder to the admission policy datalayer-node-mounts-bridge-secrets.
# -  - apiGroups: [""]
# -    resources: [secrets]
# -    verbs: [create, create-for-bridge]
--- # ClusterRole node-mounts-service: as in controller.yaml
--- # ClusterRole datalayer-node-mounts-default-policy: as in controller.yaml
--- # ClusterRole datalayer-node-mounts-policy-readers: as in controller.yaml
--- # ClusterRole datalayer-node-mounts-controller-policies: as in controller.yaml
--- # ClusterRole datalayer-node-mounts-workspaces-objects: as in controller.yaml
--- # ClusterRoleBinding datalayer-node-mounts-workspaces-nodes: as in controller.yaml
--- # ClusterRoleBinding datalayer-node-mounts-default-policy: as in controller.yaml
--- # ClusterRoleBinding datalayer-node-mounts-policy-readers: as in controller.yaml
--- # ClusterRoleBinding datalayer-node-mounts-controller-policies: as in controller.yaml
--- # ClusterRoleBinding datalayer-node-mounts-workspaces-objects: as in controller.yaml
--- # Role datalayer-node-mounts-controller: as in controller.yaml
--- # Role datalayer-node-mounts-controller-leader: as in controller.yaml
--- # Role datalayer-node-mounts-controller-events: as in controller.yaml
--- # Role datalayer-node-mounts-workspaces-exports: as in controller.yaml
--- # Role datalayer-node-mounts-workspaces-nodes: as in controller.yaml
--- # Role datalayer-node-mounts: as in least.yaml
--- # Role datalayer-node-mounts-events: as in least.yaml
--- # Role datalayer-node-mounts-workspaces: as in controller.yaml
--- # Role datalayer-node-mounts-workspaces-events: as in controller.yaml
--- # Role datalayer-node-mounts-workspaces-leader: as in controller.yaml
--- # Role datalayer-node-mounts-controller-workspaces: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-controller: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-controller-leader: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-controller-events: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-workspaces-exports: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-workspaces-nodes: as in controller.yaml
--- # RoleBinding datalayer-node-mounts: as in least.yaml
--- # RoleBinding datalayer-node-mounts-events: as in least.yaml
--- # RoleBinding datalayer-node-mounts-workspaces: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-workspaces-events: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-workspaces-leader: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-controller-workspaces: as in controller.yaml
--- # Service datalayer-node-mounts-workspaces: as in controller.yaml
--- # DaemonSet datalayer-node-mounts: as in least.yaml, except:
#          mounts.datalayer.io/release-namespace: "datalayer-system"
#          app.kubernetes.io/component: agent
#        annotations:
# +        azure.workload.identity/skip-containers: driver;registrar
#          cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
# +        eks.amazonaws.com/skip-containers: driver,registrar
#          kubectl.kubernetes.io/default-container: driver
#          prometheus.io/path: /metrics
#          prometheus.io/port: "9808"
# ...
#              maxMountsPerPod: 32
#              root: /var/lib/datalayer/node-mount-gateway
#            copyOnWrite:
# -            enabled: false
# +            enabled: true
#              maxPause: 10s
#            credentials: false
#            driver:
# ...
#              allowInsecure: false
#              host: ""
#            sharedVolume:
# -            claimName: shared-fs
# +            claimName: ""
#              extra: {}
#              mountPath: /mnt/shared-fs
#            store:
#              generation: 0
#              sameAs: ""
# -            secret: ""
# -            url: ""
# +            secret: datalayer-system/store
# +            url: s3://acme/store?endpoint=https://minio.example.org:9000&use_path_style=true
#            supervisor: ""
#      spec:
#        priorityClassName: "system-node-critical"
# ...
#        # a mount has propagated into its containers, and which processes still use a revoked mount.
#        hostPID: true
#        terminationGracePeriodSeconds: 35
# +      initContainers:
# +        - name: store-proxy
# +          restartPolicy: Always
# +          image: "ghcr.io/datalayer/node-mounts:0.1.0"
# +          imagePullPolicy: IfNotPresent
# +          terminationMessagePolicy: FallbackToLogsOnError
# +          command: [/usr/local/bin/node-mounts-store]
# +          args:
# +            - "--url=s3://acme/store?endpoint=https://minio.example.org:9000&use_path_style=true"
# +            - --socket=/run/node-mounts-store/store.sock
# +            - --health-address=:9809
# +            - --credentials-dir=/etc/node-mounts/store
# +            - --ca-file=/etc/node-mounts/store-ca/ca.crt
# +          env:
# +            - name: GOMEMLIMIT
# +              value: "201326592"
# +          securityContext:
# +            runAsNonRoot: true
# +            runAsUser: 60804
# +            runAsGroup: 60804
# +            allowPrivilegeEscalation: false
# +            readOnlyRootFilesystem: true
# +            capabilities:
# +              drop: [ALL]
# +            seccompProfile:
# +              type: RuntimeDefault
# +          ports:
# +            - name: store
# +              containerPort: 9809
# +          # The probe never accesses the bucket.
# +          livenessProbe:
# +            httpGet:
# +              path: /healthz
# +              port: 9809
# +            timeoutSeconds: 5
# +            failureThreshold: 6
# +          resources:
# +            limits:
# +              memory: 256Mi
# +            requests:
# +              cpu: 50m
# +              memory: 64Mi
# +          volumeMounts:
# +            - name: store-socket
# +              mountPath: /run/node-mounts-store
# +            - name: store-uploads
# +              mountPath: /tmp
# +            # Kubernetes adds no token to a container that has a volume at this path.
# +            - name: store-no-token
# +              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
# +              readOnly: true
# +            - name: store-credentials
# +              mountPath: /etc/node-mounts/store
# +              readOnly: true
# +            - name: store-ca
# +              mountPath: /etc/node-mounts/store-ca
# +              readOnly: true
#        containers:
#          - name: driver
#            image: "ghcr.io/datalayer/node-mounts:0.1.0"
# ...
#              failureThreshold: 2
#            resources:
#              limits:
# -              memory: 512Mi
# -            requests:
# -              cpu: 20m
# +              memory: 640Mi
# +            requests:
# +              cpu: 250m
#                memory: 64Mi
#            volumeMounts:
#              # Trees must outlive this Pod and propagate to the node.
# ...
#              - name: kubelet
#                mountPath: /var/lib/kubelet
#                mountPropagation: Bidirectional
# -            - name: shared
# -              mountPath: /mnt/shared-fs
# -              mountPropagation: HostToContainer
# +            - name: store-socket
# +              mountPath: /run/node-mounts-store
# +              readOnly: true
#              - name: config
#                mountPath: /etc/node-mounts/agent
#                readOnly: true
# ...
#            hostPath:
#              path: /var/lib/kubelet
#              type: Directory
# -        - name: shared
# -          persistentVolumeClaim:
# -            claimName: "shared-fs"
# +        # In memory, so that the proxy can create its socket on a full disk.
# +        - name: store-socket
# +          emptyDir:
# +            medium: Memory
# +        # Packs wait here for their upload. It has no sizeLimit, which kubelet would enforce by evicting the Pod.
# +        - name: store-uploads
# +          emptyDir: {}
# +        - name: store-no-token
# +          emptyDir: {}
# +        - name: store-credentials
# +          secret:
# +            secretName: "store"
# +            optional: true
# +        - name: store-ca
# +          configMap:
# +            name: "minio-ca"
# +            optional: true
#          - name: config
#            downwardAPI:
#              defaultMode: 0400
--- # Deployment datalayer-node-mounts-controller: as in controller.yaml, except:
#            terminationMessagePolicy: FallbackToLogsOnError
#            command: [/usr/local/bin/node-mounts-controller]
#            args:
# -            - --namespace=datalayer-runtimes,elsewhere
# +            - --namespace=datalayer-runtimes
#              - --annotation-prefix=runtime-pools.datalayer.io
# -            - --labels=hub.jupyter.org/username
# -            - --kinds=bucket,empty,home,secret,sharedFolder
# -            - --copy-secrets=true
# +            - --labels=
# +            - --kinds=empty
# +            - --copy-secrets=false
#              - --workspaces
# +            - "--store-url=s3://acme/store?endpoint=https://minio.example.org:9000&use_path_style=true"
# +            - --store-secret=datalayer-system/store
#              - --default-policy=true
#              - --recheck-interval=2m
#              - --namespace-objects=1000
#              - --events=true
# -            - "--roles={\"taxi-reader\":{\"arn\":\"arn:aws:iam::111122223333:role/taxi-reader\",\"region\":\"eu-west-1\"}}"
#              - --release-namespace=datalayer-system
#              - --leader-elect
#            env:
--- # Deployment datalayer-node-mounts-workspaces: as in controller.yaml, except:
#          kubectl.kubernetes.io/default-container: controller
#          # Its emptyDirs hold only temporary files, but would keep cluster-autoscaler from removing the node.
#          cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
# +        eks.amazonaws.com/skip-containers: controller
# +        azure.workload.identity/skip-containers: controller
#          prometheus.io/scrape: "true"
#          prometheus.io/port: "9404"
#          prometheus.io/path: /metrics
# ...
#        automountServiceAccountToken: true
#        enableServiceLinks: false
#        securityContext:
# -        # The agents write into its directories, which have the mode 0700. An NFS server must see both as the same
# -        # user, whether or not it squashes root.
# -        runAsUser: 0
# -        runAsGroup: 0
# +        # The store proxy serves only root and its own user.
# +        runAsNonRoot: true
# +        runAsUser: 61001
# +        runAsGroup: 61001
#          seccompProfile:
#            type: RuntimeDefault
# +      initContainers:
# +        - name: store-proxy
# +          restartPolicy: Always
# +          image: "ghcr.io/datalayer/node-mounts:0.1.0"
# +          imagePullPolicy: IfNotPresent
# +          terminationMessagePolicy: FallbackToLogsOnError
# +          command: [/usr/local/bin/node-mounts-store]
# +          args:
# +            - "--url=s3://acme/store?endpoint=https://minio.example.org:9000&use_path_style=true"
# +            - --socket=/run/node-mounts-store/store.sock
# +            - --health-address=:9809
# +            - --credentials-dir=/etc/node-mounts/store
# +            - --ca-file=/etc/node-mounts/store-ca/ca.crt
# +          env:
# +            - name: GOMEMLIMIT
# +              value: "201326592"
# +          securityContext:
# +            runAsNonRoot: true
# +            runAsUser: 61001
# +            runAsGroup: 61001
# +            allowPrivilegeEscalation: false
# +            readOnlyRootFilesystem: true
# +            capabilities:
# +              drop: [ALL]
# +            seccompProfile:
# +              type: RuntimeDefault
# +          ports:
# +            - name: store
# +              containerPort: 9809
# +          # The probe never accesses the bucket.
# +          livenessProbe:
# +            httpGet:
# +              path: /healthz
# +              port: 9809
# +            timeoutSeconds: 5
# +            failureThreshold: 6
# +          resources:
# +            limits:
# +              memory: 256Mi
# +            requests:
# +              cpu: 50m
# +              memory: 64Mi
# +          volumeMounts:
# +            - name: store-socket
# +              mountPath: /run/node-mounts-store
# +            - name: store-uploads
# +              mountPath: /tmp
# +            # Kubernetes adds no token to a container that has a volume at this path.
# +            - name: store-no-token
# +              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
# +              readOnly: true
# +            - name: store-credentials
# +              mountPath: /etc/node-mounts/store
# +              readOnly: true
# +            - name: store-ca
# +              mountPath: /etc/node-mounts/store-ca
# +              readOnly: true
#        containers:
#          - name: controller
#            image: "ghcr.io/datalayer/node-mounts:0.1.0"
# ...
#            command: [/usr/local/bin/node-mounts-controller]
#            args:
#              - workspaces
# -            - --namespace=datalayer-runtimes,elsewhere
# +            - --namespace=datalayer-runtimes
#              - --annotation-prefix=runtime-pools.datalayer.io
# -            - --root=/store
# +            - --store-socket=/run/node-mounts-store/store.sock
#              - --store-generation=0
# -            - "--store-name=shared-fs"
# +            - "--store-name=s3://acme/store https://minio.example.org:9000"
#              - --namespace-stored=16Ti
#              - --git-checkout-size=2Gi
#              - --retention=168h
# ...
#                cpu: 100m
#                memory: 64Mi
#            volumeMounts:
# -            - name: shared
# -              mountPath: /store
# -              subPath: .node-mounts/store
# +            - name: store-socket
# +              mountPath: /run/node-mounts-store
# +              readOnly: true
# +            - name: tmp
# +              mountPath: /tmp
#        volumes:
# -        - name: shared
# -          persistentVolumeClaim:
# -            claimName: "shared-fs"
# +        # In memory, so that the proxy can create its socket on a full disk.
# +        - name: store-socket
# +          emptyDir:
# +            medium: Memory
# +        # Packs wait here for their upload. It has no sizeLimit, which kubelet would enforce by evicting the Pod.
# +        - name: store-uploads
# +          emptyDir: {}
# +        - name: store-no-token
# +          emptyDir: {}
# +        - name: store-credentials
# +          secret:
# +            secretName: "store"
# +            optional: true
# +        - name: store-ca
# +          configMap:
# +            name: "minio-ca"
# +            optional: true
# +        # For what it fetches from the bucket while it reads a checkpoint. It does without if the disk is nearly full.
# +        - name: tmp
# +          emptyDir: {}
--- # PodMonitor datalayer-node-mounts: as in all-namespaces.yaml, except:
#  apiVersion: monitoring.coreos.com/v1
#  kind: PodMonitor
#  metadata:
# -  name: "other-mounts"
# +  name: "datalayer-node-mounts"
#    namespace: "datalayer-system"
#    labels:
#      app.kubernetes.io/name: node-mounts
# ...
#      app.kubernetes.io/managed-by: Helm
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
# -    release: prometheus
#  spec:
#    selector:
#      matchLabels:
# ...
#            targetLabel: node
#      # The controllers and the relay.
#      - port: metrics
# +    # The store proxies.
# +    - port: store
# +      relabelings:
# +        - action: replace
# +          sourceLabels: [__meta_kubernetes_pod_node_name]
# +          targetLabel: node
--- # ValidatingAdmissionPolicy datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-one-release: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-authors: as in controller.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-bridge-secrets: as in controller.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-controller: as in controller.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes","elsewhere"]
# +          values: ["datalayer-runtimes"]
#      resourceRules:
#        - apiGroups: [mounts.datalayer.io]
#          apiVersions: ["*"]
# ...
#          apiVersions: ["*"]
#          operations: [CREATE, UPDATE, DELETE]
#          resources: [workspaces]
# -      - apiGroups: [""]
# -        apiVersions: [v1]
# -        operations: [CREATE, UPDATE, DELETE]
# -        resources: [secrets]
#    matchConditions:
#      - name: comes-from-the-controller
#        expression: "request.userInfo.username == \"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\""
--- # ValidatingAdmissionPolicy datalayer-node-mounts-workspaces-lease: as in controller.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-workspaces: as in controller.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-grants: as in least.yaml, except:
#      app.kubernetes.io/component: grants-policy
#    # For `node-mounts verify`.
#    annotations:
# -    mounts.datalayer.io/trusted-users: "[]"
# +    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\"]"
#      mounts.datalayer.io/trusted-groups: "[\"system:masters\",\"kubeadm:cluster-admins\"]"
#  spec:
#    failurePolicy: Fail
# ...
#      - name: touches-a-grant-is-oversized-or-comes-from-an-agent
#        expression: >-
#          request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts", "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"] ||
# -        false ||
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
#          ((object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) &&
#          object.metadata.?labels.orValue({}).size() + object.metadata.?annotations.orValue({}).size() > 256) ||
#          (request.operation == "CREATE"
# ...
#          authorizer.group("*").resource("*").check("*").allowed()
#      - name: isWriter
#        expression: >-
# -        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in [] ||
# +        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"] ||
#          variables.groups.exists(g, g in ["system:masters","kubeadm:cluster-admins"]) || variables.isAdmin)
#      - name: creates
#        expression: request.operation == "CREATE"
# ...
#      # Admission cannot tell what a mutating webhook has added to a request, and no webhook may block a revocation.
#      - name: revokes
#        expression: >-
# -        (false) &&
# +        (request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") &&
#          variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size() < variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size()
#      - name: changesOnlyOwnKeys
#        expression: >-
# ...
#        messageExpression: >-
#          request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-workspace-reports: only the agent of the Pod's node reports on workspaces. Omit the annotation, or leave it unchanged."
#      - expression: >-
# -        false ||
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
#          variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
#          (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue())
#        reason: Forbidden
# ...
#        message: "the workspace controller of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-save-requests of an existing Pod and nothing else: this request needs another account"
#      # The policy holder-spec confines the Pods that it creates.
#      - expression: >-
# -        !(false) || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
# +        !(request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
#        reason: Forbidden
#        message: "the controller of node-mounts may change only its own annotations of a Pod: this request needs another account, and a webhook must not add to the controller's"
#      - expression: >-
--- # ValidatingAdmissionPolicy datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holders: as in least.yaml, except:
#        expression: variables.hasName && !variables.creates
#    validations:
#      - expression: >-
# -        !variables.createsHolder || false
# +        !variables.createsHolder || request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"
#        reason: Forbidden
#        message: "Pods named node-mounts-holder-* are reserved for the controller of node-mounts: choose another name"
#      - expression: >-
# ...
#          (object.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] ||
#          request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts") &&
#          (object.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] ||
# -        false) &&
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") &&
#          object.metadata.?finalizers.orValue([]).all(f, f in oldObject.metadata.?finalizers.orValue([])) &&
#          (object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences ||
#          request.userInfo.username in ["system:serviceaccount:kube-system:generic-garbage-collector", "system:kube-controller-manager"]))
--- # ValidatingAdmissionPolicy datalayer-node-mounts-holder-access: as in least.yaml, except:
#          request.operation != "DELETE" || !has(dyn(oldObject).spec.nodeName) ||
#          dyn(oldObject).status.?phase.orValue("") in ["Succeeded", "Failed"] ||
#          !has(request.options.gracePeriodSeconds) || request.options.gracePeriodSeconds >= dyn(oldObject).spec.terminationGracePeriodSeconds ||
# -        false || variables.isSystem
# +        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" || variables.isSystem
#        reason: Forbidden
#        message: "killing a holder of node-mounts breaks the mounts of other Pods: delete it without --force, --now or --grace-period, and it exits when its last mount is gone"
#      - expression: >-
--- # ValidatingAdmissionPolicy datalayer-node-mounts-sizes: as in controller.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-counts: as in controller.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes","elsewhere"]
# +          values: ["datalayer-runtimes"]
#      resourceRules:
#        - apiGroups: [mounts.datalayer.io]
#          apiVersions: ["*"]
--- # ValidatingAdmissionPolicy datalayer-node-mounts-secret-counts: as in controller.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes","elsewhere"]
# +          values: ["datalayer-runtimes"]
#      objectSelector:
#        matchExpressions:
#          - {key: mounts.datalayer.io/bridge, operator: Exists}
--- # ValidatingAdmissionPolicy datalayer-node-mounts-statuses: as in controller.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes","elsewhere"]
# +          values: ["datalayer-runtimes"]
#      resourceRules:
#        - apiGroups: [mounts.datalayer.io]
#          apiVersions: ["*"]
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pods: as in least.yaml, except:
#      # grant, setting a user label, creating a MountBinding, or changing the image of another Pod.
#      - name: tokenIsPowerful
#        expression: >-
# -        "system:serviceaccount:" + request.namespace + ":" + variables.account in [] ||
# +        "system:serviceaccount:" + request.namespace + ":" + variables.account in ["system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"] ||
#          ["system:authenticated", "system:serviceaccounts", "system:serviceaccounts:" + request.namespace].exists(g, g in ["system:masters","kubeadm:cluster-admins"]) ||
#          authorizer.serviceAccount(request.namespace, variables.account).group("").resource("pods").namespace(request.namespace).check("patch").allowed() ||
#          authorizer.serviceAccount(request.namespace, variables.account).group("mounts.datalayer.io").resource("mountbindings").namespace(request.namespace).check("create").allowed()
--- # ValidatingAdmissionPolicy datalayer-node-mounts-pod-warnings: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-retained: as in controller.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-sandboxes: as in least.yaml
--- # ValidatingAdmissionPolicy datalayer-node-mounts-freeze: as in controller.yaml, except:
#        matchExpressions:
#          - key: kubernetes.io/metadata.name
#            operator: In
# -          values: ["datalayer-runtimes","elsewhere"]
# +          values: ["datalayer-runtimes"]
#      resourceRules:
#        # Each deletion or eviction can shorten the grace period by a second, which is a write too.
#        - apiGroups: [""]
--- # ValidatingAdmissionPolicy datalayer-node-mounts-workspaces-nodes: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-one-release: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-authors: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-bridge-secrets: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-controller: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-workspaces-lease: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-workspaces: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-grants: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holders: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holder-access: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-sizes: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-counts: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-secret-counts: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-statuses: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pods: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pod-warnings: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-retained: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-sandboxes: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-freeze: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-workspaces-nodes: as in controller.yaml
---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of datalayer-runtimes.
# 
# Grants may be written by cluster admins, system:serviceaccount:datalayer-system:datalayer-node-mounts-controller. Add accounts to admission.grants.writers.
# 
# Workspaces and snapshots are kept in s3://acme/store, with the credentials in the Secret store.
# The Pods become ready even if they cannot use that bucket: `node-mounts verify` checks it.
# 
# To check the installation:
# 
#   kubectl -n datalayer-system rollout status ds/datalayer-node-mounts
#   node-mounts verify
