---
# Source: node-mounts/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "datalayer-node-mounts"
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
    # Policies are additive. These components have their own and must not inherit this one.
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: NotIn
        values: [supervisor, relay]
  policyTypes: [Ingress, Egress]
  ingress:
    # Health and metrics. The agent serves /gateway and /mounts only to loopback.
    - from:
        - namespaceSelector:
            matchExpressions:
              - key: kubernetes.io/metadata.name
                operator: NotIn
                values: ["datalayer-runtimes"]
      ports:
        - protocol: TCP
          port: 9808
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
    # The API server.
    - ports:
        - protocol: TCP
          port: 443
        - protocol: TCP
          port: 6443
        - protocol: TCP
          port: 8443
        - protocol: TCP
          port: 16443
---
# Source: node-mounts/templates/priority-quota.yaml
# Some clusters, such as GKE's, admit the system priority classes only where a ResourceQuota names them. This one
# limits nothing.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: datalayer-node-mounts-critical-pods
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
  hard:
    pods: 1M
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: ["system-node-critical"]
---
# Source: node-mounts/templates/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "datalayer-node-mounts"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
# The agents' Pods opt in to the token. Other Pods that use this account get none by default.
automountServiceAccountToken: false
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
  name: datalayer-node-mounts
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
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
  name: datalayer-node-mounts-events
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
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
  name: datalayer-node-mounts
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts"
    namespace: "datalayer-system"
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
  name: datalayer-node-mounts-events
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-events"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/daemonset.yaml
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: "datalayer-node-mounts"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: agent
spec:
  minReadySeconds: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: agent
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 51%
      # A second agent cannot start on a node while the first holds the journal lock.
      maxSurge: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/part-of: node-mounts
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: node-mounts-0.1.0
        mounts.datalayer.io/release-namespace: "datalayer-system"
        app.kubernetes.io/component: agent
      annotations:
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
        kubectl.kubernetes.io/default-container: driver
        prometheus.io/path: /metrics
        prometheus.io/port: "9808"
        prometheus.io/scrape: "true"
        mounts.datalayer.io/agent-config: |
          agent:
            evictionThreshold: 15
            graceSeconds: 25
            healthPort: 9808
            kubeletDir: /var/lib/kubelet
            logLevel: info
            maxMountsPerNode: 512
            maxMountsPerPod: 32
            root: /var/lib/datalayer/node-mount-gateway
          copyOnWrite:
            enabled: false
            maxPause: 10s
          credentials: false
          driver:
            gatewayOnly: true
          events: true
          kinds:
            bridge:
              enabled: false
              sandboxOnlySize: 5Gi
            bucket:
              allow: []
              cacheSize: 1Gi
              deny: null
              enabled: false
              endpointURL: ""
              insecure: false
              memory: 512Mi
              pathStyle: true
              program: /usr/local/bin/node-mounts-s3
              proxy: ""
              region: ""
            git:
              allow: []
              checkoutFiles: 200000
              checkoutSize: 2Gi
              checkoutsKept: 10Gi
              deny: null
              enabled: false
              memory: 256Mi
              proxy: ""
              timeoutSeconds: 300
              user: ""
            image:
              allowCached: false
              containerdDirs:
              - /var/lib/containerd
              - /var/lib/rancher/k3s/agent/containerd
              - /var/lib/rancher/rke2/agent/containerd
              - /var/lib/k0s/containerd
              - /var/snap/microk8s/common/var/lib/containerd
              enabled: false
            nfs:
              enabled: false
              servers: []
              timeout: 30s
            persistentVolumeClaim:
              enabled: false
            secret:
              enabled: false
          namespaces:
          - datalayer-runtimes
          nodeMountGateway:
            enabled: true
          pods:
            annotationPrefix: runtime-pools.datalayer.io
            mountPath: /mnt/datalayer
            owner: 1000:100
            sandboxedRuntimes:
            - kata
            volumeName: node-mount-gateway
          relay:
            allowInsecure: false
            host: ""
          sharedVolume:
            claimName: shared-fs
            extra: {}
            mountPath: /mnt/shared-fs
          store:
            generation: 0
            sameAs: ""
            secret: ""
            url: ""
          supervisor: ""
    spec:
      priorityClassName: "system-node-critical"
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      serviceAccountName: "datalayer-node-mounts"
      automountServiceAccountToken: true
      enableServiceLinks: false
      hostNetwork: false
      hostIPC: false
      # The agent inspects the processes of served Pods to learn whether a Pod has started, whether
      # a mount has propagated into its containers, and which processes still use a revoked mount.
      hostPID: true
      terminationGracePeriodSeconds: 35
      containers:
        - name: driver
          image: "ghcr.io/datalayer/node-mounts:0.1.0"
          imagePullPolicy: IfNotPresent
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
          securityContext:
            # Bidirectional mount propagation requires a privileged container.
            privileged: true
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
            # The default profile denies mount(2), even to root.
            appArmorProfile:
              type: Unconfined
          ports:
            - name: health
              containerPort: 9808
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
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 20m
              memory: 64Mi
          volumeMounts:
            # Trees must outlive this Pod and propagate to the node.
            - name: root
              mountPath: /var/lib/datalayer/node-mount-gateway
              mountPropagation: Bidirectional
            - name: kubelet
              mountPath: /var/lib/kubelet
              mountPropagation: Bidirectional
            - name: shared
              mountPath: /mnt/shared-fs
              mountPropagation: HostToContainer
            - name: config
              mountPath: /etc/node-mounts/agent
              readOnly: true
            - name: layout
              mountPath: /run/node-mounts-layout
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: root
          hostPath:
            path: /var/lib/datalayer/node-mount-gateway
            type: DirectoryOrCreate
        - name: kubelet
          hostPath:
            path: /var/lib/kubelet
            type: Directory
        - name: shared
          persistentVolumeClaim:
            claimName: "shared-fs"
        - name: config
          downwardAPI:
            defaultMode: 0400
            items:
              - path: config.yaml
                fieldRef:
                  fieldPath: metadata.annotations['mounts.datalayer.io/agent-config']
        # Independent of all values that the agent compares with its predecessor's. Like mounts, it ends with a reboot.
        - name: layout
          hostPath:
            path: /run/node-mounts/datalayer-node-mounts
            type: DirectoryOrCreate
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
---
# Source: node-mounts/templates/admission-agents.yaml
# Access to an agent's container is root on the node. A sandbox's service account may patch and
# delete Pods, and that includes this release's Pods if it shares their namespace or has a broader
# role.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-agents
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: "datalayer-system"
    resourceRules:
      # All subresources: exec, attach and ephemeralcontainers give access to the container.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE, DELETE, CONNECT]
        resources: [pods, pods/*]
  matchConditions:
    - name: comes-from-a-sandbox
      expression: >-
        request.userInfo.username.startsWith("system:serviceaccount:") &&
        request.userInfo.username.split(":")[3] in ["datalayer-runtimes-sa"]
    # An exec request has a name but no object. A deletecollection request is evaluated for each
    # Pod, with an object but no name.
    - name: is-about-a-pod-of-the-release
      expression: >-
        request.?name.orValue(oldObject == null ? "" : oldObject.metadata.name).startsWith("datalayer-node-mounts-")
  validations:
    - expression: "false"
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not touch " + request.?name.orValue("its Pods") + ": the agents of node-mounts are root on their nodes, and Pods named datalayer-node-mounts-* are reserved for them. Use another account, or another name for your Pod."
---
# Source: node-mounts/templates/admission-agents.yaml
# The admin of a served namespace may delete any Role in it. Without this release's Roles, the
# agents and the controller would not see revocations there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-roles
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes"]
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
    resourceRules:
      - apiGroups: [rbac.authorization.k8s.io]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [roles, rolebindings]
  validations:
    # An account that may delete this policy administers the release. The Pods of a terminating namespace may still
    # run, so only the namespace controller may delete the Roles there. Its name depends on
    # --use-service-account-credentials.
    - expression: >-
        (has(namespaceObject.metadata.deletionTimestamp) &&
        request.userInfo.username in ["system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]) ||
        authorizer.group("admissionregistration.k8s.io").resource("validatingadmissionpolicies").name("datalayer-node-mounts-roles").check("delete").allowed()
      reason: Forbidden
      message: "node-mounts needs this object to revoke mounts in this namespace: a cluster admin can remove the namespace from the chart's namespaces"
---
# Source: node-mounts/templates/admission-agents.yaml
# The agents of a second release would crash on the journal's lock. Helm refuses that release as a whole; this policy is
# for manifests that were rendered without a cluster.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-one-release
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/component: agent
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [daemonsets]
  validations:
    - expression: >-
        request.namespace == "datalayer-system" && request.name == "datalayer-node-mounts" ||
        !object.spec.template.spec.?volumes.orValue([]).exists(v, has(v.hostPath) && v.hostPath.path == "/var/lib/datalayer/node-mount-gateway")
      reason: Forbidden
      message: "the agents of the DaemonSet datalayer-system/datalayer-node-mounts already use this agent.root: give a second release its own agent.root and pods.annotationPrefix"
---
# Source: node-mounts/templates/admission-grants.yaml
# Restricts who may write the grant, the status, the annotations of discards, charges, snapshots, saves and
# holders, and the label.
# RBAC cannot distinguish between patches of a Pod, so without this policy any account that may patch
# Pods could mount any directory of the claim. That includes the agent of every node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-grants
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: grants-policy
  # For `node-mounts verify`.
  annotations:
    mounts.datalayer.io/trusted-users: "[]"
    mounts.datalayer.io/trusted-groups: "[\"system:masters\",\"kubeadm:cluster-admins\"]"
spec:
  failurePolicy: Fail
  # All namespaces: during a rollout, old agents still serve a namespace that has been dropped.
  matchConstraints:
    resourceRules:
      # Annotations can also be written through pods/status, and a Binding's are copied to its Pod.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/status, pods/ephemeralcontainers, pods/resize, pods/binding, bindings]
  matchConditions:
    # Unrelated requests cost only this expression.
    - name: touches-a-grant-is-oversized-or-comes-from-an-agent
      expression: >-
        request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts", "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"] ||
        false ||
        ((object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) &&
        object.metadata.?labels.orValue({}).size() + object.metadata.?annotations.orValue({}).size() > 256) ||
        (request.operation == "CREATE"
        ? object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
        (request.kind.kind == "Binding" && object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
        : object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] ||
        object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"] != oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"])
  variables:
    - name: isAgent
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts"
    - name: isWorkspaceController
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-workspaces"
    - name: isRuntime
      expression: >-
        request.userInfo.username.startsWith("system:serviceaccount:") &&
        request.userInfo.username.split(":")[3] in ["datalayer-runtimes-sa"]
    - name: groups
      expression: request.userInfo.?groups.orValue([])
    # A service account with all rights is often a controller that copies annotations from its
    # users' objects onto Pods, so it must be listed explicitly.
    - name: isAdmin
      expression: >-
        !request.userInfo.username.startsWith("system:serviceaccount:") &&
        authorizer.group("*").resource("*").check("*").allowed()
    - name: isWriter
      expression: >-
        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in [] ||
        variables.groups.exists(g, g in ["system:masters","kubeadm:cluster-admins"]) || variables.isAdmin)
    - name: creates
      expression: request.operation == "CREATE"
    - name: oldAnnotations
      expression: "variables.creates ? {} : oldObject.metadata.?annotations.orValue({})"
    - name: newAnnotations
      expression: "object.metadata.?annotations.orValue({})"
    - name: oldLabels
      expression: "variables.creates ? {} : oldObject.metadata.?labels.orValue({})"
    - name: newLabels
      expression: "object.metadata.?labels.orValue({})"
    - name: patchesPod
      expression: request.operation == "UPDATE" && request.?subResource.orValue("") == ""
    # The annotations that the agent, the workspace controller, or else the controller may change.
    - name: ownKeys
      expression: >-
        variables.isAgent ? ["runtime-pools.datalayer.io/node-mount-gateway-ready", "runtime-pools.datalayer.io/node-mount-gateway-workspace-reports", "mounts.datalayer.io/holder-digest"] :
        variables.isWorkspaceController ? ["runtime-pools.datalayer.io/node-mount-gateway-save-requests"] :
        ["runtime-pools.datalayer.io/node-mount-gateway-mounts", "runtime-pools.datalayer.io/node-mount-gateway-ready", "runtime-pools.datalayer.io/node-mount-gateway-discards", "runtime-pools.datalayer.io/node-mount-gateway-snapshots", "runtime-pools.datalayer.io/node-mount-gateway-charges", "runtime-pools.datalayer.io/node-mount-gateway-holder-problems", "mounts.datalayer.io/holder-tag-expired", "contents.datalayer.io/attachments"]
    # Admission cannot tell what a mutating webhook has added to a request, and no webhook may block a revocation.
    - name: revokes
      expression: >-
        (false) &&
        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size() < variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].orValue("").size()
    - name: changesOnlyOwnKeys
      expression: >-
        dyn(object).spec == dyn(oldObject).spec &&
        (variables.newLabels == variables.oldLabels ||
        variables.revokes && variables.oldLabels.all(k, variables.oldLabels[?k] == variables.newLabels[?k])) &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        object.metadata.?generateName == oldObject.metadata.?generateName &&
        variables.newAnnotations.all(k, k in variables.ownKeys || variables.oldAnnotations[?k] == variables.newAnnotations[?k] || variables.revokes) &&
        variables.oldAnnotations.all(k, k in variables.ownKeys || k in variables.newAnnotations)
    # The node that the agent's token is bound to.
    - name: node
      expression: request.userInfo.?extra[?"authentication.kubernetes.io/node-name"].orValue([""])[0]
  validations:
    # Tens of thousands of entries would exhaust the controller's memory and make the agent's
    # patches time out in this policy.
    - expression: >-
        variables.newLabels.size() + variables.newAnnotations.size() <= 256 ||
        variables.newLabels.size() + variables.newAnnotations.size() <= variables.oldLabels.size() + variables.oldAnnotations.size() ||
        variables.isAgent || variables.isWorkspaceController || variables.isWriter
      reason: Forbidden
      message: "a Pod that receives mounts may have at most 256 labels and annotations together: remove some"
    - expression: >-
        variables.isAgent || variables.isWriter ||
        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-mounts: it can mount any directory of the shared volume. Use an account that may write grants, or add this one to the chart's admission.grants.writers."
    - expression: >-
        variables.isWriter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-discards: it deletes writable copies. Use an account that may write grants, or a MountBinding."
    - expression: >-
        variables.isWriter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-snapshots: it decides which snapshots the Pod may copy. Leave it to the controller."
    - expression: >-
        variables.isWriter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-charges: it counts against users' limits. Leave it to the controller."
    - expression: >-
        variables.isAgent || variables.isWriter || (variables.creates && request.kind.kind == "Pod") ||
        variables.newLabels[?"runtime-pools.datalayer.io/node-mount-gateway"] == variables.oldLabels[?"runtime-pools.datalayer.io/node-mount-gateway"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not change the label runtime-pools.datalayer.io/node-mount-gateway: it marks the Pod as able to receive mounts. Create the Pod with it, or use an account that may write grants."
    # A grant writer may remove the stale status together with its grant.
    - expression: >-
        variables.isAgent || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] ||
        (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue())
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-ready: only the agent of the Pod's node reports the status. Omit the annotation; accounts that may write grants may also remove it."
    - expression: >-
        variables.isWorkspaceController || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-save-requests: only the workspace controller requests saves. Leave the annotation unchanged, and raise the Workspace's spec.saveRequest."
    - expression: >-
        variables.isAgent || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-workspace-reports: only the agent of the Pod's node reports on workspaces. Omit the annotation, or leave it unchanged."
    - expression: >-
        false ||
        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
        (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue())
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-holder-problems: only the controller reports on holders. Omit the annotation, or leave it unchanged."
    - expression: >-
        !variables.isWorkspaceController || (variables.patchesPod && variables.changesOnlyOwnKeys)
      reason: Forbidden
      message: "the workspace controller of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-save-requests of an existing Pod and nothing else: this request needs another account"
    # The policy holder-spec confines the Pods that it creates.
    - expression: >-
        !(false) || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
      reason: Forbidden
      message: "the controller of node-mounts may change only its own annotations of a Pod: this request needs another account, and a webhook must not add to the controller's"
    - expression: >-
        !variables.isAgent || variables.patchesPod
      reason: Forbidden
      message: "an agent of node-mounts may only patch existing Pods: this request needs another account"
    - expression: >-
        !variables.isAgent || variables.creates || variables.changesOnlyOwnKeys
      reason: Forbidden
      message: "an agent of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-ready, runtime-pools.datalayer.io/node-mount-gateway-workspace-reports, a holder's digest and nothing else: this request needs another account"
    - expression: >-
        !variables.isAgent || variables.creates ||
        (variables.node != "" && variables.node == dyn(oldObject).spec.?nodeName.orValue(""))
      reason: Forbidden
      messageExpression: >-
        "an agent of node-mounts may only report on Pods of its own node: the Pod is on " + dyn(oldObject).spec.?nodeName.orValue("no node") + ", the token " + (variables.node == "" ? "names no node (it must be a Pod's own token, Kubernetes 1.30 or newer)" : "belongs to " + variables.node)
  # Marks the request in the API server's audit log, which records the user. The grant itself is
  # omitted, because an invalid source may contain a password.
  auditAnnotations:
    - key: grant-changed
      valueExpression: >-
        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] ? "" : "true"
---
# Source: node-mounts/templates/admission-grants.yaml
# These subresources store metadata without all the validation of a Pod. With an invalid value, the API server would
# refuse every later write to that Pod, including a revocation.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-subresources
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes"]
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods/status, pods/binding, bindings]
  variables:
    - name: isBinding
      expression: request.kind.kind == "Binding"
  validations:
    # The labels, annotations and finalizers that pods/status changes are validated.
    - expression: >-
        variables.isBinding ||
        (!oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() && !oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) ||
        object.metadata.?generateName == oldObject.metadata.?generateName
      reason: Forbidden
      message: "pods/status may not change the generateName of a Pod that receives mounts: update the Pod itself"
    # A Binding does not show its Pod. Schedulers may bind in all namespaces. The API server adds a node's topology.
    - expression: >-
        !variables.isBinding ||
        (size(object.metadata.?annotations.orValue({})) == 0 && object.metadata.?labels.orValue({}).all(key,
        key in ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"] &&
        object.metadata.labels[key].matches("^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$"))) ||
        authorizer.group("").resource(request.resource.resource).subresource(request.?subResource.orValue("")).check("create").allowed()
      reason: Forbidden
      message: "in a namespace whose Pods receive mounts, only an account that may bind Pods in all namespaces may add labels or annotations to a Binding: omit them"
---
# Source: node-mounts/templates/admission-holders.yaml
# The agents mount from holders, so only the controller may create one, and it cannot be changed.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-holders
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: holders-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes"]
    resourceRules:
      # A Binding's labels and annotations are copied to its Pod.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/status, pods/ephemeralcontainers, pods/resize, pods/binding, bindings]
  matchConditions:
    # The API server expands generateName before it validates.
    - name: looks-like-a-holder
      expression: >-
        object.metadata.name.startsWith("node-mounts-holder-") ||
        object.metadata.?labels[?"mounts.datalayer.io/holder"].hasValue() || object.metadata.?annotations[?"mounts.datalayer.io/holder-tenant"].hasValue()
  variables:
    - name: hasName
      expression: object.metadata.name.startsWith("node-mounts-holder-")
    - name: creates
      expression: request.operation == "CREATE"
    - name: createsHolder
      expression: variables.hasName && variables.creates && request.kind.kind == "Pod"
    - name: updatesHolder
      expression: variables.hasName && !variables.creates
  validations:
    - expression: >-
        !variables.createsHolder || false
      reason: Forbidden
      message: "Pods named node-mounts-holder-* are reserved for the controller of node-mounts: choose another name"
    - expression: >-
        variables.createsHolder || variables.updatesHolder ||
        ((!object.metadata.?labels[?"mounts.datalayer.io/holder"].hasValue() ||
        (!variables.creates && object.metadata.?labels[?"mounts.datalayer.io/holder"] == oldObject.metadata.?labels[?"mounts.datalayer.io/holder"])) &&
        (!object.metadata.?annotations[?"mounts.datalayer.io/holder-tenant"].hasValue() ||
        (!variables.creates && object.metadata.?annotations[?"mounts.datalayer.io/holder-tenant"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-tenant"])))
      reason: Forbidden
      message: "the label mounts.datalayer.io/holder and the annotation mounts.datalayer.io/holder-tenant are reserved for the holders of node-mounts: omit them"
    # Network plugins add annotations of their own, and the garbage collector orphans Pods.
    - expression: >-
        !variables.updatesHolder || (dyn(object).spec == dyn(oldObject).spec &&
        object.metadata.?labels == oldObject.metadata.?labels &&
        ["cluster-autoscaler.kubernetes.io/daemonset-pod","cluster-autoscaler.kubernetes.io/enable-ds-eviction","mounts.datalayer.io/holder-tenant"].all(k, object.metadata.?annotations[?k] == oldObject.metadata.?annotations[?k]) &&
        (object.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-digest"] ||
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts") &&
        (object.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] == oldObject.metadata.?annotations[?"mounts.datalayer.io/holder-tag-expired"] ||
        false) &&
        object.metadata.?finalizers.orValue([]).all(f, f in oldObject.metadata.?finalizers.orValue([])) &&
        (object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences ||
        request.userInfo.username in ["system:serviceaccount:kube-system:generic-garbage-collector", "system:kube-controller-manager"]))
      reason: Forbidden
      message: "a holder of node-mounts cannot be changed, because other Pods' mounts come from it: delete it, and the controller replaces it"
---
# Source: node-mounts/templates/admission-holders.yaml
# A holder serves several Pods, so rights in its namespace are not enough to enter, kill or move it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-holder-access
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: holder-access-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes"]
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CONNECT, DELETE]
        resources: [pods, pods/*]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods/eviction, pods/binding, bindings, pods/status]
  matchConditions:
    # A deletecollection request has no name, and that of a proxy request is [SCHEME:]NAME[:PORT].
    - name: is-about-a-holder
      expression: >-
        (":" + (oldObject == null ? request.?name.orValue("") : oldObject.metadata.name)).contains(":" + "node-mounts-holder-")
  variables:
    - name: subresource
      expression: request.?subResource.orValue("")
    # Whether the user may do the same in every namespace, as the scheduler, the controller manager,
    # autoscalers and cluster admins may.
    - name: isSystem
      expression: >-
        "system:nodes" in request.userInfo.?groups.orValue([]) ||
        (request.operation == "UPDATE" ? ["patch", "update"] : [request.operation.lowerAscii()]).exists(verb,
        authorizer.group("").resource(request.resource.resource).subresource(variables.subresource).check(verb).allowed())
  validations:
    - expression: request.operation != "CONNECT"
      reason: Forbidden
      message: "a holder of node-mounts accepts no exec, attach, port-forward or proxy: use a Pod that has its volume or image mounted"
    # The API server itself sets the grace period of an unscheduled or finished Pod to 0.
    - expression: >-
        request.operation != "DELETE" || !has(dyn(oldObject).spec.nodeName) ||
        dyn(oldObject).status.?phase.orValue("") in ["Succeeded", "Failed"] ||
        !has(request.options.gracePeriodSeconds) || request.options.gracePeriodSeconds >= dyn(oldObject).spec.terminationGracePeriodSeconds ||
        false || variables.isSystem
      reason: Forbidden
      message: "killing a holder of node-mounts breaks the mounts of other Pods: delete it without --force, --now or --grace-period, and it exits when its last mount is gone"
    - expression: >-
        variables.subresource != "eviction" || !dyn(object).?deleteOptions.?gracePeriodSeconds.hasValue() || variables.isSystem
      reason: Forbidden
      message: "killing a holder of node-mounts breaks the mounts of other Pods: evict it without a grace period, and it exits when its last mount is gone"
    - expression: request.kind.kind != "Binding" || variables.isSystem
      reason: Forbidden
      message: "only a scheduler may bind a holder of node-mounts: leave it to the scheduler"
    # The agent finds the volume through the container's ID.
    - expression: >-
        variables.subresource != "status" || dyn(object).status == dyn(oldObject).status || variables.isSystem
      reason: Forbidden
      message: "only kubelet and the control plane may report the status of a holder of node-mounts: leave it unchanged"
---
# Source: node-mounts/templates/admission-pods.yaml
# Rejects a Pod with the gateway label only if it would break a guarantee of SECURITY.md. This
# catches mistakes in Pod templates. Use Pod Security admission to confine a namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-pods
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes"]
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/ephemeralcontainers]
  matchConditions:
    # A Pod is validated once, when it gets the label. Only ephemeral containers can be added later.
    - name: gets-the-label-or-a-debugging-container
      expression: >-
        object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() && (request.operation == "CREATE" ||
        request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
  variables:
    - name: init
      expression: dyn(object.spec.?initContainers.orValue([]))
    - name: all
      expression: dyn(object.spec.containers) + variables.init + dyn(object.spec.?ephemeralContainers.orValue([]))
    # All containers except the init containers that may be privileged, which exit before the tenant
    # gets the Pod.
    - name: tenants
      expression: >-
        variables.all.filter(c, !variables.init.exists(i, i.name == c.name && !has(i.restartPolicy) &&
        i.name in ["block-cloud-metadata"]))
    - name: volumes
      expression: dyn(object.spec.?volumes.orValue([]))
    # Containers that run no user code. An ephemeral container never counts, whatever its name.
    - name: companions
      expression: >-
        (dyn(object.spec.containers) + variables.init).filter(c, c.name in ["companion"]).map(c, c.name)
    # Volumes with a token for the API server. Tokens for other audiences, such as a cloud's STS,
    # are harmless.
    - name: tokens
      expression: >-
        variables.volumes.filter(v, v.?projected.?sources.orValue([]).exists(s, has(s.serviceAccountToken) &&
        s.serviceAccountToken.?audience.orValue("").matches("^$|kubernetes"))).map(v, v.name)
    - name: account
      expression: object.spec.?serviceAccountName.orValue("default")
    # Whether the Pod's token can obtain mounts that were not granted to the Pod: by writing a
    # grant, setting a user label, creating a MountBinding, or changing the image of another Pod.
    - name: tokenIsPowerful
      expression: >-
        "system:serviceaccount:" + request.namespace + ":" + variables.account in [] ||
        ["system:authenticated", "system:serviceaccounts", "system:serviceaccounts:" + request.namespace].exists(g, g in ["system:masters","kubeadm:cluster-admins"]) ||
        authorizer.serviceAccount(request.namespace, variables.account).group("").resource("pods").namespace(request.namespace).check("patch").allowed() ||
        authorizer.serviceAccount(request.namespace, variables.account).group("mounts.datalayer.io").resource("mountbindings").namespace(request.namespace).check("create").allowed()
    # hostPath volumes that overlap a node directory that exposes other Pods' mounts.
    - name: hostPaths
      expression: >-
        variables.volumes.filter(v, has(v.hostPath) && ["/var/lib/kubelet","/var/lib/datalayer/node-mount-gateway","/proc"].exists(d,
        (v.hostPath.path + "/").startsWith(d + "/") || d.startsWith(v.hostPath.path + (v.hostPath.path.endsWith("/") ? "" : "/")))).map(v, v.name)
    - name: badGatewayMounts
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway" &&
        (m.?mountPropagation.orValue("") != "HostToContainer" || m.?subPath.orValue("") != "" || m.?subPathExpr.orValue("") != "")))
    - name: writableGatewayMounts
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway" && !m.?readOnly.orValue(false)))
    - name: nested
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway" &&
        c.volumeMounts.exists(o, o.name != "node-mount-gateway" && ((o.mountPath + "/").startsWith(m.mountPath + "/") ||
        (m.mountPath + "/").startsWith(o.mountPath + (o.mountPath.endsWith("/") ? "" : "/"))))))
    - name: privileged
      expression: >-
        variables.tenants.filter(c, c.?securityContext.?privileged.orValue(false) ||
        c.?securityContext.?capabilities.?add.orValue([]).exists(k, k.upperAscii().replace("CAP_", "") in
        ["ALL", "SYS_ADMIN", "DAC_READ_SEARCH", "SYS_MODULE", "SYS_RAWIO", "SYS_BOOT", "BPF", "PERFMON"]))
    - name: tokenHolders
      expression: >-
        variables.all.filter(c, !(c.name in variables.companions) &&
        c.?volumeMounts.orValue([]).exists(m, m.name in variables.tokens))
    - name: hostPathUsers
      expression: >-
        variables.tenants.filter(c, !(c.name in variables.companions) &&
        c.?volumeMounts.orValue([]).exists(m, m.name in variables.hostPaths))
  validations:
    - expression: variables.volumes.exists(v, v.name == "node-mount-gateway" && v.?emptyDir.?medium.orValue("") == "Memory")
      message: >-
        a Pod with the gateway label needs a volume node-mount-gateway of type emptyDir with medium: Memory; kubelet would delete any other type recursively with the Pod, including the files mounted in it. Add the volume, or remove the label.
    - expression: >-
        dyn(object.spec.containers).exists(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway"))
      message: >-
        no container mounts the volume node-mount-gateway: mount it at /mnt/datalayer with mountPropagation: HostToContainer.
    - expression: variables.badGatewayMounts.size() == 0
      messageExpression: >-
        "container " + variables.badGatewayMounts.map(c, c.name).join(", ") + " mounts the volume node-mount-gateway with options that block new mounts or keep revoked ones: use mountPropagation: HostToContainer, without subPath and subPathExpr."
    - expression: variables.nested.size() == 0
      messageExpression: >-
        "container " + variables.nested.map(c, c.name).join(", ") + " mounts another volume inside or above the volume node-mount-gateway: one would hide the other. Mount it elsewhere."
    - expression: object.spec.?hostUsers.orValue(true) || variables.writableGatewayMounts.size() == 0
      messageExpression: >-
        "with hostUsers: false, container " + variables.writableGatewayMounts.map(c, c.name).join(", ") + " cannot start unless it mounts the volume node-mount-gateway with readOnly: true: set that. Grants stay writable."
    - expression: >-
        !["kata"].exists(p, object.spec.?runtimeClassName.orValue("").startsWith(p))
      messageExpression: >-
        "the runtime class " + object.spec.?runtimeClassName.orValue("") + " runs the Pod in a virtual machine, where mounts cannot be revoked: use runc or gVisor, or remove the gateway label."
    - expression: >-
        !object.spec.?securityContext.?seLinuxOptions.hasValue() && variables.all.all(c, !c.?securityContext.?seLinuxOptions.hasValue())
      message: >-
        seLinuxOptions make the container runtime relabel every file of the granted directories: remove them.
    - expression: "!object.spec.?hostPID.orValue(false) && !object.spec.?hostNetwork.orValue(false)"
      message: >-
        hostPID and hostNetwork expose the files of other Pods, through /proc and the node's NFS traffic: remove them.
    - expression: variables.privileged.size() == 0
      messageExpression: >-
        "container " + variables.privileged.map(c, c.name).join(", ") + " is privileged or adds a capability that can bypass a read-only grant: remove it. Only init containers listed in the chart's admission.pods.privilegedInitContainers may be privileged."
    - expression: variables.hostPathUsers.size() == 0
      messageExpression: >-
        "container " + variables.hostPathUsers.map(c, c.name).join(", ") + " mounts a hostPath that contains the mounts of other Pods: remove the volume, or narrow its path."
    - expression: variables.tokenHolders.size() == 0 || !variables.tokenIsPowerful
      messageExpression: >-
        "container " + variables.tokenHolders.map(c, c.name).join(", ") + " mounts the token of a service account that can get other users' folders: it may write grants, patch Pods or create MountBindings. Use another account, or set automountServiceAccountToken: false and mount the token only in containers listed in the chart's admission.pods.tokenContainers."
    - expression: "!object.spec.?shareProcessNamespace.orValue(false) || variables.tokens.size() == 0 || !variables.tokenIsPowerful"
      message: >-
        shareProcessNamespace lets every container read another container's service account token through /proc: remove it, or do not mount the token.
---
# Source: node-mounts/templates/admission-pods.yaml
# Warns about risky settings in Pods with the gateway label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-pod-warnings
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes"]
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/ephemeralcontainers]
  matchConditions:
    # A Pod is validated once, when it gets the label. Only ephemeral containers can be added later.
    - name: gets-the-label-or-a-debugging-container
      expression: >-
        object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() && (request.operation == "CREATE" ||
        request.?subResource.orValue("") == "ephemeralcontainers" || !oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
  variables:
    - name: init
      expression: dyn(object.spec.?initContainers.orValue([]))
    - name: all
      expression: dyn(object.spec.containers) + variables.init + dyn(object.spec.?ephemeralContainers.orValue([]))
    # All containers except the init containers that may be privileged, which exit before the tenant
    # gets the Pod.
    - name: tenants
      expression: >-
        variables.all.filter(c, !variables.init.exists(i, i.name == c.name && !has(i.restartPolicy) &&
        i.name in ["block-cloud-metadata"]))
    - name: volumes
      expression: dyn(object.spec.?volumes.orValue([]))
  validations:
    - expression: >-
        variables.volumes.all(v, v.name != "node-mount-gateway" || (v.?emptyDir.?sizeLimit.hasValue() &&
        quantity(string(v.emptyDir.sizeLimit)).compareTo(quantity("0")) > 0 && quantity(string(v.emptyDir.sizeLimit)).compareTo(quantity("1Mi")) <= 0))
      message: >-
        the volume node-mount-gateway uses memory and holds only mount points: set sizeLimit: 1Mi.
    # Pod fields reach a container through env, downwardAPI volumes and projected volumes.
    - expression: >-
        !variables.all.exists(c, c.?env.orValue([]).exists(e, (e.?valueFrom.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || e.?valueFrom.?fieldRef.?fieldPath.orValue('').contains("runtime-pools.datalayer.io/node-mount-gateway-")))) &&
        !variables.volumes.exists(v, v.?downwardAPI.?items.orValue([]).exists(i, (i.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || i.?fieldRef.?fieldPath.orValue('').contains("runtime-pools.datalayer.io/node-mount-gateway-"))) ||
        v.?projected.?sources.orValue([]).exists(s, s.?downwardAPI.?items.orValue([]).exists(i, (i.?fieldRef.?fieldPath.orValue('') == 'metadata.annotations' || i.?fieldRef.?fieldPath.orValue('').contains("runtime-pools.datalayer.io/node-mount-gateway-")))))
      message: >-
        the Pod's annotations are projected into a container, which can read the sources and Secret names of its grants: project only the keys it needs.
    - expression: >-
        variables.tenants.all(c, c.?securityContext.?seccompProfile.?type.orValue(
        object.spec.?securityContext.?seccompProfile.?type.orValue("")) in ["RuntimeDefault", "Localhost"])
      message: >-
        a container has no seccomp profile, so it can create a mount namespace and hide a mount from revocation: set securityContext.seccompProfile.type: RuntimeDefault on the Pod.
---
# Source: node-mounts/templates/admission-sandboxes.yaml
# agent-sandbox copies annotations and labels from these objects onto running Pods with its own
# service account, so any account that may create a SandboxClaim could mount any directory of the
# claim. Without agent-sandbox, this policy matches nothing.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-sandboxes
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes"]
    resourceRules:
      - apiGroups: [extensions.agents.x-k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [sandboxclaims, sandboxtemplates]
      - apiGroups: [agents.x-k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [sandboxes]
  # No variables: a variable that holds an optional makes every validation pass. The gateway label
  # is allowed in a podTemplate.
  validations:
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-mounts of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-ready of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-save-requests of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-workspace-reports of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-holder-problems of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-discards of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshots of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-charges of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway of spec.additionalPodMetadata.labels would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-mounts of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-ready of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-save-requests"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-save-requests of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-workspace-reports"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-workspace-reports of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-holder-problems of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-discards of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshots"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshots of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-charges of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
---
# Source: node-mounts/templates/admission-agents.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-agents
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-agents
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-agents.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-roles
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-roles
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-agents.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-one-release
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-one-release
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-grants.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-grants
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-grants
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-grants.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-subresources
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-subresources
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-holders.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-holders
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-holders
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-holders.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-holder-access
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-holder-access
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-pods.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-pods
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-pods
  validationActions: ["Deny"]
---
# Source: node-mounts/templates/admission-pods.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-pod-warnings
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-pod-warnings
  validationActions: ["Warn"]
---
# Source: node-mounts/templates/admission-sandboxes.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-sandboxes
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-sandboxes
  validationActions: ["Deny"]
---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of datalayer-runtimes from the claim shared-fs.
# 
# Grants may be written by cluster admins. Add accounts to admission.grants.writers.
# 
# To check the installation:
# 
#   kubectl -n datalayer-system rollout status ds/datalayer-node-mounts
#   node-mounts verify
