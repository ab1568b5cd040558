---
# Source: node-mounts/templates/holders.yaml
# Preempting a holder frees nothing while its tenants run, so the scheduler should choose those instead.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: datalayer-node-mounts-holder
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
# The highest value below the system's classes.
value: 1000000000
preemptionPolicy: Never
description: Holder Pods of node-mounts, which keep volumes and images mounted for other Pods.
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
--- # ResourceQuota datalayer-node-mounts-critical-pods: as in least.yaml, except:
#      matchExpressions:
#        - scopeName: PriorityClass
#          operator: In
# -        values: ["system-node-critical"]
# +        values: ["system-node-critical","system-cluster-critical"]
--- # PodDisruptionBudget datalayer-node-mounts-controller: as in controller.yaml
--- # ServiceAccount datalayer-node-mounts-controller: as in controller.yaml, except:
#      app.kubernetes.io/managed-by: Helm
#      helm.sh/chart: node-mounts-0.1.0
#      mounts.datalayer.io/release-namespace: "datalayer-system"
# -  annotations:
# -    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/node-mounts-controller
#  automountServiceAccountToken: false
--- # ServiceAccount datalayer-node-mounts: as in least.yaml
--- # CustomResourceDefinition mountbindings.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountsnapshots.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition workspaces.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountexports.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountpolicies.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition mountrestrictions.mounts.datalayer.io: as in controller.yaml
--- # CustomResourceDefinition retaineddata.mounts.datalayer.io: as in controller.yaml
---
# Source: node-mounts/templates/holders.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: datalayer-node-mounts-controller-nodes
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  # A holder needs its node to be ready.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  # To learn whether a claim can be used on a node without attaching a disk.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, csidrivers]
    verbs: [get]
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
---
# Source: node-mounts/templates/holders.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: datalayer-node-mounts-controller-nodes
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
  kind: ClusterRole
  name: datalayer-node-mounts-controller-nodes
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
--- # ClusterRoleBinding datalayer-node-mounts-default-policy: as in controller.yaml
--- # ClusterRoleBinding datalayer-node-mounts-policy-readers: as in controller.yaml
--- # ClusterRoleBinding datalayer-node-mounts-controller-policies: as in controller.yaml
--- # Role datalayer-node-mounts-controller: as in controller.yaml
--- # Role datalayer-node-mounts-controller-leader: as in controller.yaml
--- # Role datalayer-node-mounts-controller-events: as in controller.yaml
---
# Source: node-mounts/templates/holders.yaml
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
  name: datalayer-node-mounts-controller-holders
  namespace: datalayer-runtimes
rules:
  # This role owns the holders, so that the garbage collector deletes them with it.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles, clusterroles]
    resourceNames: [datalayer-node-mounts-controller-holders]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, delete]
  # A holder requests only what these demand.
  - apiGroups: [""]
    resources: [limitranges]
    verbs: [list]
  # kubelet reports a failed mount only in an event.
  - apiGroups: [""]
    resources: [events]
    verbs: [get, list, watch]
---
# Source: node-mounts/templates/holders.yaml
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
  name: datalayer-node-mounts-controller-volumes
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch]
--- # Role datalayer-node-mounts: as in least.yaml
--- # Role datalayer-node-mounts-events: as in least.yaml
--- # RoleBinding datalayer-node-mounts-controller: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-controller-leader: as in controller.yaml
--- # RoleBinding datalayer-node-mounts-controller-events: as in controller.yaml
---
# Source: node-mounts/templates/holders.yaml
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
  name: datalayer-node-mounts-controller-holders
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-holders"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
---
# Source: node-mounts/templates/holders.yaml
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
  name: datalayer-node-mounts-controller-volumes
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-volumes"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"
--- # RoleBinding datalayer-node-mounts: as in least.yaml
--- # RoleBinding datalayer-node-mounts-events: as in least.yaml
--- # DaemonSet datalayer-node-mounts: as in least.yaml, except:
#                - /var/lib/rancher/rke2/agent/containerd
#                - /var/lib/k0s/containerd
#                - /var/snap/microk8s/common/var/lib/containerd
# -              enabled: false
# +              enabled: true
#              nfs:
#                enabled: false
#                servers: []
#                timeout: 30s
#              persistentVolumeClaim:
# -              enabled: false
# +              enabled: true
#              secret:
#                enabled: false
#            namespaces:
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
#            hostPath:
#              path: /var/lib/kubelet
#              type: Directory
# -        - name: shared
# -          persistentVolumeClaim:
# -            claimName: "shared-fs"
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
# -            - --workspaces
# +            - --labels=
# +            - --kinds=image,persistentVolumeClaim
# +            - --copy-secrets=false
#              - --default-policy=true
#              - --recheck-interval=2m
#              - --namespace-objects=1000
#              - --events=true
# -            - "--roles={\"taxi-reader\":{\"arn\":\"arn:aws:iam::111122223333:role/taxi-reader\",\"region\":\"eu-west-1\"}}"
# +            - "--holder-image=ghcr.io/datalayer/node-mounts:0.1.0"
# +            - --holder-owner=datalayer-node-mounts-controller-holders
# +            - --holder-priority-class=datalayer-node-mounts-holder
# +            - --holder-linger=5m
# +            - --holder-max-idle-per-node=4
# +            - --holder-grace-period=10m
# +            - "--holder-resources={}"
# +            - "--holder-labels={}"
# +            - "--holder-annotations={\"gke-gcsfuse/volumes\":\"true\"}"
# +            - --holder-allow-attach=cephfs.csi.ceph.com
# +            - --shared-volume-claims=
# +            - --max-mounts-per-pod=32
#              - --release-namespace=datalayer-system
#              - --leader-elect
#            env:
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
#          operations: [CREATE, DELETE]
#          resources: [sandboxclaims]
# -      - apiGroups: [mounts.datalayer.io]
# -        apiVersions: ["*"]
# -        operations: [CREATE, UPDATE, DELETE]
# -        resources: [workspaces]
# -      - apiGroups: [""]
# -        apiVersions: [v1]
# -        operations: [CREATE, UPDATE, DELETE]
# -        resources: [secrets]
#    matchConditions:
#      - name: comes-from-the-controller
#        expression: "request.userInfo.username == \"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\""
# ...
#          (request.operation == "CREATE" ? variables.new : variables.old).?ownerReferences.orValue([]).exists(o, o.kind == "MountBinding")
#        reason: Forbidden
#        message: "the controller of node-mounts may create and delete only the SandboxClaims that a MountBinding owns: this request needs another account"
# -    # Its writes can lose only the files of a temporary workspace. A takeover keeps the changes of a node that returns.
# -    # With an owner reference, the garbage collector would delete the Workspace.
# -    - expression: >-
# -        request.kind.kind != "Workspace" || (request.operation == "DELETE" ?
# -        dyn(oldObject).?status.?abandoned.orValue(false) || dyn(oldObject).spec.?temporary.orValue(false) ||
# -        (has(dyn(oldObject).spec.fork) && !dyn(oldObject).spec.fork.?persistent.orValue(false)) :
# -        ["ownerReferences", "finalizers"].all(f, variables.new[?f] == variables.old[?f]) &&
# -        variables.new.?annotations[?"mounts.datalayer.io/purge"] == variables.old.?annotations[?"mounts.datalayer.io/purge"] &&
# -        ["acceptDamage", "acceptLoss", "discard", "saveRequest", "saveNote", "pins", "rewind", "dropHistory"].all(f, dyn(object).spec[?f] == (request.operation == "CREATE" ? dyn({}) : dyn(oldObject).spec)[?f]))
# -      reason: Forbidden
# -      message: "the controller of node-mounts may delete only an abandoned or a temporary Workspace, and may change neither the owners, finalizers, purge annotation, discard, saveRequest, saveNote, pins, rewind nor dropHistory of one: this request needs another account"
#      # A type, a label or an annotation instructs other controllers to fill or copy a Secret. Those that a tenant has
#      # added must block neither a refresh nor a deletion. It also deletes the unused Secrets of authors' bridges.
#      - expression: >-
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
#      - expression: >-
#          !variables.updatesHolder || (dyn(object).spec == dyn(oldObject).spec &&
#          object.metadata.?labels == oldObject.metadata.?labels &&
# -        ["cluster-autoscaler.kubernetes.io/daemonset-pod","cluster-autoscaler.kubernetes.io/enable-ds-eviction","mounts.datalayer.io/holder-tenant"].all(k, object.metadata.?annotations[?k] == oldObject.metadata.?annotations[?k]) &&
# +        ["cluster-autoscaler.kubernetes.io/daemonset-pod","cluster-autoscaler.kubernetes.io/enable-ds-eviction","gke-gcsfuse/volumes","mounts.datalayer.io/holder-tenant"].all(k, object.metadata.?annotations[?k] == oldObject.metadata.?annotations[?k]) &&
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
---
# Source: node-mounts/templates/admission-holders.yaml
# Confines the controller's rights to create and delete Pods. Mutating webhooks run first, so a holder
# may have the unprivileged sidecars of holders.injectedImages, and token volumes that nothing mounts.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-holder-spec
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: holder-spec-policy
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
        operations: [CREATE, DELETE]
        resources: [pods]
  matchConditions:
    - name: comes-from-the-controller
      expression: "request.userInfo.username == \"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\""
  variables:
    - name: deletes
      expression: request.operation == "DELETE"
    - name: pod
      expression: "dyn(variables.deletes ? oldObject : object)"
    - name: containers
      expression: variables.pod.spec.containers + variables.pod.spec.?initContainers.orValue([])
    - name: volumes
      expression: variables.pod.spec.?volumes.orValue([])
  validations:
    - expression: >-
        variables.pod.metadata.name.startsWith("node-mounts-holder-") &&
        variables.pod.metadata.?labels[?"mounts.datalayer.io/holder"].orValue("") != ""
      reason: Forbidden
      message: "the controller of node-mounts may create and delete only holders: this request needs another account"
    - expression: >-
        variables.deletes || (!variables.pod.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() &&
        variables.pod.spec.containers.exists(c, c.name == "holder" && c.?volumeMounts.orValue([]).map(m, m.name) == ["source"]))
      reason: Forbidden
      message: "a holder has a container named holder with no other mount than source, and no gateway label: if a webhook injects it, opt out with the chart's holders.podLabels or holders.podAnnotations"
    - expression: >-
        variables.deletes || (!variables.pod.spec.?automountServiceAccountToken.orValue(true) &&
        variables.volumes.all(v, v.name == "source" ? has(v.persistentVolumeClaim) || has(v.image) :
        has(v.emptyDir) || has(v.downwardAPI) || has(v.configMap) ||
        (has(v.projected) && !variables.containers.exists(c, c.?volumeMounts.orValue([]).exists(m, m.name == v.name)))) &&
        variables.containers.all(c, !c.?envFrom.orValue([]).exists(e, has(e.secretRef)) &&
        !c.?env.orValue([]).exists(e, e.?valueFrom.?secretKeyRef.hasValue())))
      reason: Forbidden
      message: "a holder may have no token, Secret, hostPath or second claim: if a webhook injects it, opt out with the chart's holders.podLabels or holders.podAnnotations"
    - expression: >-
        variables.deletes || (!variables.pod.spec.?hostNetwork.orValue(false) && !variables.pod.spec.?hostPID.orValue(false) &&
        !variables.pod.spec.?hostIPC.orValue(false) && !has(variables.pod.spec.resourceClaims) &&
        variables.containers.all(c, !c.?securityContext.?privileged.orValue(false) &&
        c.?securityContext.?capabilities.?add.orValue([]).size() == 0 && !has(c.volumeDevices) &&
        c.?securityContext.?seccompProfile.?type.orValue(variables.pod.spec.?securityContext.?seccompProfile.?type.orValue("")) in ["RuntimeDefault", "Localhost"] &&
        c.?ports.orValue([]).all(p, !has(p.hostPort))))
      reason: Forbidden
      message: "a holder needs a seccomp profile, and may have no privileged container, capability, device, host namespace or host port: if a webhook injects it, opt out with the chart's holders.podLabels or holders.podAnnotations"
    - expression: >-
        variables.deletes || variables.containers.all(c,
        (c.name == "holder" && c.image.matches("^ghcr\\.io/datalayer/node-mounts([:@][^/]*)?$")))
      reason: Forbidden
      message: "a holder runs only the chart's holders.image and holders.injectedImages: list the image there; or, if a webhook injects it, opt out with the chart's holders.podLabels or holders.podAnnotations"
    # Webhooks add variables to every container, so only those are refused that load code from the volume.
    - expression: >-
        variables.deletes || variables.containers.all(c, c.name != "holder" ||
        (c.?command.orValue([]) == ["/bin/sh", "-c", "trap 'while [ -d /dev/shm/pins ] && ! rmdir /dev/shm/pins 2>/dev/null; do sleep 0.5; done; exit 0' TERM\nmkdir /dev/shm/pins\nwhile :; do sleep 86400 & wait; done"] &&
        !["args", "workingDir", "envFrom", "lifecycle", "startupProbe", "livenessProbe", "readinessProbe"].exists(f, f in c) &&
        c.?volumeMounts.orValue([]).all(m, m.name != "source" || m.mountPath == "/source") &&
        !c.?env.orValue([]).exists(e, e.name.matches("^(PATH|ENV|SHELLOPTS|GCONV_PATH|LD_.*|BASH.*)$"))))
      reason: Forbidden
      message: "a holder runs only its own script, without probes, hooks or variables such as PATH and LD_PRELOAD: if a webhook injects it, opt out with the chart's holders.podLabels or holders.podAnnotations"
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
---
# Source: node-mounts/templates/admission-no-store.yaml
# Without a workspace controller, nothing would respond to these requests. The policy covers only the served namespaces,
# because another release may have a store. It refuses no deletion and no removal of a mount.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-no-store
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
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports, retaineddata]
  variables:
    - name: resource
      expression: request.resource.resource
    - name: creates
      expression: request.operation == "CREATE"
    - name: oldMounts
      expression: "variables.creates ? [] : dyn(oldObject).spec.?mounts.orValue([])"
    - name: asksToPurge
      expression: >-
        !variables.creates && object.metadata.?annotations[?"mounts.datalayer.io/purge"].orValue("") == object.metadata.uid &&
        oldObject.metadata.?annotations[?"mounts.datalayer.io/purge"].orValue("") != object.metadata.uid
  validations:
    - expression: >-
        variables.resource != "mountbindings" ||
        dyn(object).spec.?mounts.orValue([]).all(m, !(has(m.workspace) || has(m.snapshot)) || m in variables.oldMounts)
      reason: Forbidden
      message: "KindDisabled: workspaces, snapshots, forks, diffs and exports are not enabled: an administrator can set copyOnWrite.enabled=true, and store.url or sharedVolume.claimName in the Helm release nm"
    # A save, a rewind and a drop of history are changes of a Workspace's spec.
    - expression: >-
        variables.resource in ["mountbindings", "retaineddata"] || (!variables.creates && dyn(object).spec == dyn(oldObject).spec)
      reason: Forbidden
      message: "KindDisabled: workspaces, snapshots, forks, diffs and exports are not enabled: an administrator can set copyOnWrite.enabled=true, and store.url or sharedVolume.claimName in the Helm release nm"
    - expression: "!variables.asksToPurge"
      reason: Forbidden
      message: "KindDisabled: workspaces, snapshots, forks, diffs and exports are not enabled: an administrator can set copyOnWrite.enabled=true, and store.url or sharedVolume.claimName in the Helm release nm. Until then no data can be purged, but `kubectl delete` removes a Workspace or a MountSnapshot"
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
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-agents: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-roles: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-one-release: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-authors: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-bridge-secrets: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-controller: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-grants: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-subresources: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holders: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-holder-access: as in least.yaml
---
# Source: node-mounts/templates/admission-holders.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-holder-spec
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-holder-spec
  validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-sizes: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-counts: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-secret-counts: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-statuses: as in controller.yaml
---
# Source: node-mounts/templates/admission-no-store.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-no-store
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-no-store
  validationActions: ["Deny"]
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pods: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-pod-warnings: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-retained: as in controller.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-sandboxes: as in least.yaml
--- # ValidatingAdmissionPolicyBinding datalayer-node-mounts-freeze: as in controller.yaml
---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of datalayer-runtimes.
# 
# Grants may be written by cluster admins, system:serviceaccount:datalayer-system:datalayer-node-mounts-controller. Add accounts to admission.grants.writers.
# 
# Volumes and images are mounted from holders: small Pods named node-mounts-holder-* in the served namespaces, which count
# against their ResourceQuotas. Never delete one with --force. To list them:
# 
#   kubectl get pods -A -o wide -l mounts.datalayer.io/holder
# 
# To check the installation:
# 
#   kubectl -n datalayer-system rollout status ds/datalayer-node-mounts
#   node-mounts verify
