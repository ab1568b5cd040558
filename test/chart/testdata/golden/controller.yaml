---
# Source: node-mounts/templates/controller.yaml
# A role may specify any STS endpoint.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "datalayer-node-mounts-controller"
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
      app.kubernetes.io/component: controller
  policyTypes: [Egress]
  egress:
    - {}

---
# Source: node-mounts/templates/exports.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: datalayer-node-mounts-snapshots-exports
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
      app.kubernetes.io/component: snapshots
  policyTypes: [Ingress]
  ingress:
    - ports:
        - protocol: TCP
          port: 10250
      from:
        # The API server connects through a tunnel's Pod, such as konnectivity's,
        - namespaceSelector:
            matchExpressions:
              - key: kubernetes.io/metadata.name
                operator: NotIn
                values: ["datalayer-runtimes","elsewhere"]
        # or from its own address or a node's, which the chart cannot know. Some network plugins also match Pods with these.
        - ipBlock:
            cidr: 0.0.0.0/0
        - ipBlock:
            cidr: "::/0"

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
                values: ["datalayer-runtimes","elsewhere"]
      ports:
        - protocol: TCP
          port: 9808
        - protocol: TCP
          port: 9404
        - protocol: TCP
          port: 9405
  egress:
    # DNS to any address: a node-local cache has no Pod to select.
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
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
    # DNS to any address: a node-local cache has no Pod to select.
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
    # Buckets. A tenant's Secret specifies the endpoint, and its host name can resolve to any
    # address, so sensitive addresses are excluded.
    - ports:
        - protocol: TCP
          port: 443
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
        values: ["system-node-critical","system-cluster-critical"]

---
# Source: node-mounts/templates/controller.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: datalayer-node-mounts-controller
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
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: controller

---
# Source: node-mounts/templates/snapshots.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: datalayer-node-mounts-snapshots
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
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: snapshots

---
# Source: node-mounts/templates/controller.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "datalayer-node-mounts-controller"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/node-mounts-controller
automountServiceAccountToken: false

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
# Source: node-mounts/templates/snapshots.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "datalayer-node-mounts-snapshots"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
automountServiceAccountToken: false

---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountbindings.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountBinding
    listKind: MountBindingList
    plural: mountbindings
    shortNames:
    - mb
    singular: mountbinding
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.summary
      name: Pods
      type: string
    - jsonPath: .spec.policy
      name: Policy
      type: string
    - jsonPath: .spec.author.name
      name: Author
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountBinding mounts directories into running Pods. Removing a mount, or deleting the object, only unmounts: a
          writable copy keeps its changes until it is discarded or its Pod ends.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: spec defines what to mount, and into which Pods.
            properties:
              attachments:
                description: |-
                  attachments are sources that users attached in the Contents service. A Pod counts as ready without an
                  attachment that cannot be mounted.
                items:
                  description: |-
                    Attachment describes a source of the Contents service and how it is delivered to the Pod. With
                    the delivery "mount", a home folder (kind "files"), a bucket ("cloud-storage") or a
                    PersistentVolumeClaim ("volume") is mounted. With "local-bridge", a folder of a user's computer is
                    mounted. Other attachments are only listed in an annotation of the Pod.
                  properties:
                    bridge:
                      description: bridge is the uid of the bridge to a user's computer.
                        Its token comes from the Secret "bridge-UID".
                      maxLength: 246
                      minLength: 1
                      type: string
                    delivery:
                      description: delivery is how the source is delivered to the
                        Pod.
                      enum:
                      - mount
                      - local-bridge
                      - materialize
                      - client
                      - environment
                      type: string
                    kind:
                      description: kind is the type of the source.
                      enum:
                      - files
                      - dataset
                      - volume
                      - cloud-storage
                      - datasource
                      - data-server
                      - mcp
                      - environment
                      type: string
                    mode:
                      description: mode is "rw" (read-write, the default) or "ro"
                        (read-only).
                      enum:
                      - ro
                      - rw
                      type: string
                    role:
                      description: role is the role used to access a bucket, as in
                        mounts.
                      maxLength: 63
                      minLength: 1
                      type: string
                    source:
                      description: source is the home folder's path on the shared
                        volume, the bucket and prefix, or a volume's CLAIM or CLAIM/path.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    target:
                      description: target is the path in the Pod, as in mounts.
                      maxLength: 383
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: must be one to three names separated by slashes,
                          each of at most 127 letters, digits, '.', '_' and '-', and
                          not starting with '.' or '-'
                        rule: self.matches(r'^\w[\w.-]{0,126}(/\w[\w.-]{0,126}){0,2}$')
                    uid:
                      description: uid is the attachment's uid in the Contents service.
                      maxLength: 253
                      minLength: 1
                      type: string
                  required:
                  - delivery
                  - kind
                  - uid
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .target
                    message: an attachment that is mounted needs a target
                    rule: has(self.target) || !(self.delivery == 'local-bridge' ||
                      self.delivery == 'mount' && self.kind in ['files', 'cloud-storage',
                      'volume'])
                  - fieldPath: .source
                    message: 'looks like a template, but only $(user), $(namespace)
                      and $(metadata.labels[''KEY'']) are expanded: use one of those'
                    rule: '!has(self.source) || self.delivery != ''mount'' || !(self.kind
                      in [''files'', ''cloud-storage'', ''volume'']) || self.source.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\[''[\w./-]+''\])\))*$")
                      && !self.source.matches(r''[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                      -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels'')'
                maxItems: 32
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - uid
                x-kubernetes-list-type: map
              author:
                description: |-
                  author is the requester, as `kubectl auth whoami` shows it. It is required without the verb "delegate". Only the
                  author or an administrator may then change or delete the object.
                properties:
                  groups:
                    description: groups are the user's groups. Those that grant the
                      rights suffice.
                    items:
                      maxLength: 512
                      type: string
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: atomic
                  name:
                    description: name is the user name.
                    maxLength: 255
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              discard:
                description: |-
                  discard lists the IDs of writable copies whose changes are deleted, from status.mounts and
                  status.unmountedCopies. A copy that is mounted is replaced by a new one, with another ID. The IDs of copies that
                  no longer exist, or that belong to another user, are ignored.
                items:
                  maxLength: 64
                  pattern: ^[0-9a-f]{16}$
                  type: string
                maxItems: 64
                minItems: 1
                type: array
                x-kubernetes-list-type: set
              mounts:
                description: |-
                  mounts are the directories to mount. An application that waits for one of them starts only when all are mounted.
                  With an empty list, the object is Ready once its earlier mounts are unmounted.
                items:
                  description: |-
                    Mount is one directory to mount. It has a target, and exactly one source: home, sharedFolder, nfs, git, bucket,
                    bridge, secret, persistentVolumeClaim, image, empty, snapshot or workspace.

                    The paths, URLs, references and names in a source may have variables, except those of a snapshot or a workspace:
                    $(metadata.labels['KEY']) is a label of the Pod, $(namespace) the object's namespace, and $(user) its user. In a
                    path, $(user) is percent-encoded: "oidc:ada" becomes "oidc%3Aada". In the name of a Secret, a claim, a bucket or a
                    bridge, it becomes "oidc--3aada", and "ada@example.org" becomes "ada--40example.org".
                  properties:
                    allowExec:
                      description: allowExec is whether files in the mount may be
                        executed. Defaults to true.
                      type: boolean
                    bridge:
                      description: bridge is a folder on a user's computer.
                      properties:
                        secretName:
                          description: |-
                            secretName names the Secret with the bridge's token. It must have the label mounts.datalayer.io/mountable=true,
                            or be owned by the Pod. By default the token comes from the Secret "bridge-UID".
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of an object, with lower-case
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                        uid:
                          description: uid is the bridge's uid.
                          maxLength: 246
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be one name without a scheme or a slash,
                              with letters, digits, '.', '_', '-', $(user), $(namespace)
                              and $(metadata.labels['KEY'])
                            rule: self.matches(r"^([\w.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches('^[.-]')
                      required:
                      - uid
                      type: object
                    bucket:
                      description: bucket is an S3 bucket, or a prefix in it.
                      properties:
                        name:
                          description: name is the bucket's name, without s3://.
                          maxLength: 246
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be one name without a scheme or a slash,
                              with letters, digits, '.', '_', '-', $(user), $(namespace)
                              and $(metadata.labels['KEY'])
                            rule: self.matches(r"^([\w.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches('^[.-]')
                        prefix:
                          description: prefix is the directory in the bucket. Defaults
                            to the whole bucket.
                          maxLength: 1024
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'looks like a template, but only $(user), $(namespace)
                              and $(metadata.labels[''KEY'']) are expanded: use one
                              of those'
                            rule: self.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                              && !self.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                              -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                          - message: must not have a . or .. segment
                            rule: '!self.matches(r''(^|/)\.\.?(/|$)'')'
                          - message: must not have a backslash or a control character,
                              nor start or end with white space
                            rule: '!self.matches(r''[\\\p{Cc}]|^\pZ|\pZ$'')'
                          - message: 'is too long: use shorter names'
                            rule: size(bytes(self)) <= 255 || size(bytes(self)) <=
                              1024 && (!self.matches('[^/]{64}') || self.matches('^[
                              -~]*$') && !self.matches('[^/]{256}'))
                        role:
                          description: role gets temporary credentials from a role,
                            by its name in the chart's controller.roles.
                          maxLength: 63
                          minLength: 1
                          type: string
                        secretName:
                          description: |-
                            secretName names a Secret with credentials. It must have the label mounts.datalayer.io/mountable=true, or be
                            owned by the Pod.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of an object, with lower-case
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                      required:
                      - name
                      type: object
                      x-kubernetes-validations:
                      - fieldPath: .role
                        message: cannot be combined with secretName
                        rule: '!has(self.role) || !has(self.secretName)'
                    copyOnWrite:
                      description: |-
                        copyOnWrite gives each Pod a private, writable copy of git, image or sharedFolder; empty and snapshot imply it. The
                        changes are on the node's disk until they are discarded or the Pod ends. If the mount is removed, they return
                        when the same user mounts the same source at the same target.
                      properties:
                        size:
                          description: |-
                            size limits the changes, from 16Mi to 4Ti, and is reserved on the node's disk. Defaults to the smaller of 4Gi and
                            the maxSize of the first policy rule that allows the mount; for a snapshot, to the size of the copy that it was
                            taken of. An existing copy can grow, but does not shrink.
                          maxLength: 32
                          type: string
                          x-kubernetes-validations:
                          - message: must be from 16Mi to 4Ti, such as 500Mi or 1.5Gi
                            rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$')
                              && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))
                      type: object
                    empty:
                      description: 'empty is a writable copy of nothing: a scratch
                        directory with the size in copyOnWrite.'
                      type: object
                    git:
                      description: git is a commit of a Git repository.
                      properties:
                        branch:
                          description: |-
                            branch is the branch that a writable copy starts on. It points to commit, and so does its upstream
                            origin/BRANCH. Without it, HEAD is detached.
                          maxLength: 250
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of a branch, such as main or
                              fix/typo
                            rule: size(bytes(self)) <= 250 && !self.matches(r'[\p{Cc}\pZ~^:?*\[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$')
                        commit:
                          description: 'commit is the full ID of the commit: 40 lower-case
                            hexadecimal digits.'
                          maxLength: 250
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must be a commit ID of 40 lower-case hexadecimal
                              digits: git ls-remote prints that of a branch or a tag'
                            rule: self.matches('^[0-9a-f]{40}$')
                        depth:
                          description: depth limits the history of a writable copy
                            to this many commits, as in git clone. Defaults to all.
                          format: int32
                          maximum: 2147483647
                          minimum: 1
                          type: integer
                        secretName:
                          description: |-
                            secretName names a Secret with credentials. It must have the label mounts.datalayer.io/mountable=true, or be
                            owned by the Pod.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of an object, with lower-case
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                        url:
                          description: url is https://HOST/PATH, ssh://git@HOST/PATH
                            or git@HOST:PATH.
                          maxLength: 2048
                          minLength: 1
                          type: string
                      required:
                      - commit
                      - url
                      type: object
                      x-kubernetes-validations:
                      - fieldPath: .url
                        message: 'must not have credentials: put them into a Secret,
                          and set secretName'
                        rule: '!self.url.matches(''^https://[^/]*@'')'
                      - fieldPath: .url
                        message: must be https://HOST/PATH, ssh://git@HOST/PATH or
                          git@HOST:PATH
                        rule: self.url.matches(r'^((https://|ssh://git@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|git@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                      - fieldPath: .url
                        message: 'must name a host, without credentials: a DNS name,
                          an IPv4 address, or an IPv6 address in brackets'
                        rule: self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                          && !self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
                      - fieldPath: .url
                        message: must be ASCII without white space, a query, a fragment,
                          a backslash, an invalid escape, or a segment that is . or
                          .. or starts with -
                        rule: '!self.url.matches(r''[^!-~]|[?#\\]'') && !self.url.matches(r''(?i)[/:](-|%2d|(\.|%2e){1,2}(/|$))|%(.?$|[^2-9a-f]|.[^0-9a-f]|2f|5c|7f|c2%[89])'')'
                      - fieldPath: .url
                        message: 'looks like a template, but only $(user), $(namespace)
                          and $(metadata.labels[''KEY'']) are expanded: use one of
                          those'
                        rule: self.url.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                          && !self.url.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                          -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                    home:
                      description: home is a home folder on the shared volume. It
                        is created on first use.
                      properties:
                        onlyWithOtherHome:
                          description: |-
                            onlyWithOtherHome mounts the folder only in Pods that also get another home folder. Use it to add a user's own
                            home folder to the sandboxes that mount a team's.
                          type: boolean
                        path:
                          description: path is the directory beneath the shared volume,
                            such as "home/users/$(user)".
                          maxLength: 1024
                          minLength: 1
                          pattern: '[^/]'
                          type: string
                          x-kubernetes-validations:
                          - message: 'looks like a template, but only $(user), $(namespace)
                              and $(metadata.labels[''KEY'']) are expanded: use one
                              of those'
                            rule: self.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                              && !self.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                              -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                          - message: must not have a . or .. segment
                            rule: '!self.matches(r''(^|/)\.\.?(/|$)'')'
                          - message: must not have a backslash or a control character,
                              nor start or end with white space
                            rule: '!self.matches(r''[\\\p{Cc}]|^\pZ|\pZ$'')'
                          - message: 'is too long: use shorter names'
                            rule: size(bytes(self)) <= 255 || size(bytes(self)) <=
                              1024 && (!self.matches('[^/]{64}') || self.matches('^[
                              -~]*$') && !self.matches('[^/]{256}'))
                      required:
                      - path
                      type: object
                    image:
                      description: image has the files of an OCI image.
                      properties:
                        reference:
                          description: reference is [registry/]repository[:tag][@sha256:digest].
                            The image is pulled with the Pod's imagePullSecrets.
                          maxLength: 512
                          minLength: 1
                          type: string
                      required:
                      - reference
                      type: object
                      x-kubernetes-validations:
                      - fieldPath: .reference
                        message: must be [registry/]repository[:tag][@sha256:digest],
                          with a lower-case repository and without a scheme or credentials
                        rule: 'self.reference.contains(''$('') ? self.reference.matches(r"^([\w.:/@-]|\$\((user|namespace|metadata\.labels\[''[\w./-]+''\])\))+$")
                          : !self.reference.matches(''^[^@]{256}'') && self.reference.matches(r''^(([a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(:\d{1,5})?/)?[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[a-f0-9]{64})?$'')'
                    nfs:
                      description: nfs is an NFS export.
                      properties:
                        path:
                          description: path is the absolute path of the export.
                          maxLength: 1024
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must start with one slash, and have no comma
                              or white space
                            rule: self.matches('^/([^/]|$)') && !self.matches(r'[,\pZ]')
                          - message: 'looks like a template, but only $(user), $(namespace)
                              and $(metadata.labels[''KEY'']) are expanded: use one
                              of those'
                            rule: self.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                              && !self.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                              -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                          - message: must not have a . or .. segment
                            rule: '!self.matches(r''(^|/)\.\.?(/|$)'')'
                          - message: must not have a backslash or a control character,
                              nor start or end with white space
                            rule: '!self.matches(r''[\\\p{Cc}]|^\pZ|\pZ$'')'
                          - message: 'is too long: use shorter names'
                            rule: size(bytes(self)) <= 255 || size(bytes(self)) <=
                              1024 && (!self.matches('[^/]{64}') || self.matches('^[
                              -~]*$') && !self.matches('[^/]{256}'))
                        server:
                          description: server is a DNS name, an IPv4 address, or an
                            IPv6 address in brackets.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be a DNS name, an IPv4 address, or an IPv6
                              address in brackets
                            rule: self.matches(r"^(([\w.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])$")
                              && !self.matches(r'(^|\.)[-.]|-(\.|$)|[\w-]{64}|(:[^:]*){8}')
                      required:
                      - path
                      - server
                      type: object
                    owner:
                      description: |-
                        owner is the "uid:gid" of a new home folder, or of the files of a bucket, a bridge, a Secret or a writable copy.
                        Defaults to the Pod's runAsUser and runAsGroup, else its fsGroup, else the chart's pods.owner. An existing home
                        folder keeps its owner.
                      maxLength: 21
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: must be uid:gid in numbers, such as 1000:100
                        rule: self.matches(r'^\d{1,10}:\d{1,10}$') && int(self.find(r'^\d+'))
                          <= 2147483647 && int(self.find(r'\d+$')) <= 2147483647
                    persistentVolumeClaim:
                      description: persistentVolumeClaim is a claim of this namespace,
                        or a directory in it.
                      properties:
                        claimName:
                          description: claimName is the name of a claim in this namespace.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of an object, with lower-case
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                        subPath:
                          description: subPath is the directory in the volume. Defaults
                            to its root.
                          maxLength: 1024
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'looks like a template, but only $(user), $(namespace)
                              and $(metadata.labels[''KEY'']) are expanded: use one
                              of those'
                            rule: self.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                              && !self.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                              -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                          - message: must not have a . or .. segment
                            rule: '!self.matches(r''(^|/)\.\.?(/|$)'')'
                          - message: must not have a backslash or a control character,
                              nor start or end with white space
                            rule: '!self.matches(r''[\\\p{Cc}]|^\pZ|\pZ$'')'
                          - message: 'is too long: use shorter names'
                            rule: size(bytes(self)) <= 255 || size(bytes(self)) <=
                              1024 && (!self.matches('[^/]{64}') || self.matches('^[
                              -~]*$') && !self.matches('[^/]{256}'))
                      required:
                      - claimName
                      type: object
                    readOnly:
                      description: |-
                        readOnly forbids writes. It defaults to true for sharedFolder, git, image and secret, and to false for other
                        sources and for writable copies.
                      type: boolean
                    secret:
                      description: secret has the keys of a Secret as files.
                      properties:
                        defaultMode:
                          description: |-
                            defaultMode has the permission bits of the files, such as 0440 in YAML or 288 in JSON. The default is one with
                            which ssh accepts a private key.
                          format: int32
                          maximum: 511
                          minimum: 1
                          type: integer
                        name:
                          description: name is the Secret's name. It must have the
                            label mounts.datalayer.io/mountable=true, or be owned
                            by the Pod.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of an object, with lower-case
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                      required:
                      - name
                      type: object
                    sharedFolder:
                      description: sharedFolder is an existing directory on the shared
                        volume, such as a dataset.
                      properties:
                        path:
                          description: path is the directory beneath the shared volume,
                            such as "datasets/imagenet".
                          maxLength: 1024
                          minLength: 1
                          pattern: '[^/]'
                          type: string
                          x-kubernetes-validations:
                          - message: 'looks like a template, but only $(user), $(namespace)
                              and $(metadata.labels[''KEY'']) are expanded: use one
                              of those'
                            rule: self.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                              && !self.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                              -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                          - message: must not have a . or .. segment
                            rule: '!self.matches(r''(^|/)\.\.?(/|$)'')'
                          - message: must not have a backslash or a control character,
                              nor start or end with white space
                            rule: '!self.matches(r''[\\\p{Cc}]|^\pZ|\pZ$'')'
                          - message: 'is too long: use shorter names'
                            rule: size(bytes(self)) <= 255 || size(bytes(self)) <=
                              1024 && (!self.matches('[^/]{64}') || self.matches('^[
                              -~]*$') && !self.matches('[^/]{256}'))
                      required:
                      - path
                      type: object
                    snapshot:
                      description: 'snapshot is a fork: a writable copy that starts
                        from a MountSnapshot, on that snapshot''s base.'
                      properties:
                        name:
                          description: |-
                            name is the name of a MountSnapshot in this namespace. The fork is mounted once that is ready. The policy must
                            allow a writable copy of the snapshot's base.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must be the name of an object: lower-case letters,
                              digits, ''-'' and ''.'''
                            rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                        secretName:
                          description: |-
                            secretName names a Secret with credentials for a base that is a Git repository. Defaults to the Secret in the
                            snapshot's status.base.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of an object, with lower-case
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                      required:
                      - name
                      type: object
                    target:
                      description: |-
                        target is the path beneath the mount path of the Pod's gateway volume, such as /mnt/datalayer or /home: one to
                        three names, as in models/nlp/bert.
                      maxLength: 383
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: must be one to three names separated by slashes,
                          each of at most 127 letters, digits, '.', '_' and '-', and
                          not starting with '.' or '-'
                        rule: self.matches(r'^\w[\w.-]{0,126}(/\w[\w.-]{0,126}){0,2}$')
                    workspace:
                      description: workspace is a writable copy whose changes a Workspace
                        keeps beyond the Pod.
                      properties:
                        name:
                          description: |-
                            name is the name of a Workspace in this namespace. The policy must allow a writable copy of its base and size,
                            and must list it in workspaceNames if it is another user's. The mount waits while another Pod has it.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must be the name of an object: lower-case letters,
                              digits, ''-'' and ''.'''
                            rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                      required:
                      - name
                      type: object
                  required:
                  - target
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .copyOnWrite
                    message: 'needs a source that does not change while it is mounted:
                      git, image, sharedFolder, empty or snapshot; a Workspace has
                      its own size'
                    rule: '!has(self.copyOnWrite) || has(self.git) || has(self.image)
                      || has(self.sharedFolder) || has(self.empty) || has(self.snapshot)'
                  - fieldPath: .readOnly
                    message: must not be true with copyOnWrite, empty, snapshot or
                      workspace, which are writable
                    rule: '!has(self.readOnly) || !self.readOnly || !(has(self.copyOnWrite)
                      || has(self.empty) || has(self.snapshot) || has(self.workspace))'
                  - fieldPath: .readOnly
                    message: 'git and image cannot be written: add copyOnWrite for
                      a writable copy'
                    rule: '!has(self.readOnly) || self.readOnly || has(self.copyOnWrite)
                      || !has(self.git) && !has(self.image)'
                  - fieldPath: .readOnly
                    message: a secret cannot be written
                    rule: '!has(self.readOnly) || self.readOnly || !has(self.secret)'
                  - fieldPath: .git
                    message: git.branch and git.depth require copyOnWrite
                    rule: '!has(self.git) || !has(self.git.branch) && !has(self.git.depth)
                      || has(self.copyOnWrite)'
                  - fieldPath: .owner
                    message: requires home, bucket, bridge, secret or a writable copy
                    rule: '!has(self.owner) || has(self.home) || has(self.bucket)
                      || has(self.bridge) || has(self.secret) || has(self.copyOnWrite)
                      || has(self.empty) || has(self.snapshot) || has(self.workspace)'
                  - message: exactly one of the fields in [home sharedFolder nfs git
                      bucket bridge secret persistentVolumeClaim image empty snapshot
                      workspace] must be set
                    rule: (has(self.home)?1:0)+(has(self.sharedFolder)?1:0)+(has(self.nfs)?1:0)+(has(self.git)?1:0)+(has(self.bucket)?1:0)+(has(self.bridge)?1:0)+(has(self.secret)?1:0)+(has(self.persistentVolumeClaim)?1:0)+(has(self.image)?1:0)+(has(self.empty)?1:0)+(has(self.snapshot)?1:0)+(has(self.workspace)?1:0)
                      == 1
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - target
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: a target must not be inside another target
                  rule: self.all(a, self.all(b, !b.target.startsWith(a.target + '/')))
              pods:
                description: pods selects the Pods, in this namespace, that receive
                  the mounts.
                minProperties: 1
                properties:
                  name:
                    description: name selects the Pod with this name, even if it is
                      created later.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  sandboxClaim:
                    description: |-
                      sandboxClaim selects the Pod of this SandboxClaim (kubernetes-sigs/agent-sandbox), including its new Pod
                      after a suspend and resume.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  selector:
                    description: selector selects all Pods with these labels.
                    properties:
                      matchExpressions:
                        description: matchExpressions is a list of label selector
                          requirements. The requirements are ANDed.
                        items:
                          description: |-
                            A label selector requirement is a selector that contains values, a key, and an operator that
                            relates the key and values.
                          properties:
                            key:
                              description: key is the label key that the selector
                                applies to.
                              type: string
                            operator:
                              description: |-
                                operator represents a key's relationship to a set of values.
                                Valid operators are In, NotIn, Exists and DoesNotExist.
                              type: string
                            values:
                              description: |-
                                values is an array of string values. If the operator is In or NotIn,
                                the values array must be non-empty. If the operator is Exists or DoesNotExist,
                                the values array must be empty. This array is replaced during a strategic
                                merge patch.
                              items:
                                type: string
                              type: array
                              x-kubernetes-list-type: atomic
                          required:
                          - key
                          - operator
                          type: object
                        type: array
                        x-kubernetes-list-type: atomic
                      matchLabels:
                        additionalProperties:
                          type: string
                        description: |-
                          matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                          map is equivalent to an element of matchExpressions, whose key field is "key", the
                          operator is "In", and the values array contains only "value". The requirements are ANDed.
                        type: object
                    type: object
                    x-kubernetes-map-type: atomic
                    x-kubernetes-validations:
                    - message: 'the selector must not be empty: it would select every
                        Pod'
                      rule: has(self.matchLabels) && size(self.matchLabels) > 0 ||
                        has(self.matchExpressions) && size(self.matchExpressions)
                        > 0
                    - fieldPath: .matchExpressions
                      message: an operator must be In or NotIn with values, or Exists
                        or DoesNotExist without
                      rule: '!has(self.matchExpressions) || self.matchExpressions.all(e,
                        has(e.values) && size(e.values) > 0 ? e.operator == ''In''
                        || e.operator == ''NotIn'' : e.operator == ''Exists'' || e.operator
                        == ''DoesNotExist'')'
                  uid:
                    description: uid selects the Pod of that name only if it has this
                      UID, and so no later one.
                    maxLength: 64
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: exactly one of name, selector and sandboxClaim is required
                  rule: '[has(self.name), has(self.selector), has(self.sandboxClaim)].exists_one(x,
                    x)'
                - fieldPath: .uid
                  message: uid requires name
                  rule: '!has(self.uid) || has(self.name)'
              policy:
                default: default
                description: |-
                  policy is the name of the MountPolicy. The requester needs the verb "use" on it in this namespace, or "delegate"
                  in all. The policy "default" needs either in all.
                maxLength: 253
                minLength: 1
                type: string
              user:
                description: user is the user that a service acts for, and the value
                  of $(user). Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
            required:
            - pods
            type: object
            x-kubernetes-validations:
            - message: at least one of mounts, attachments and discard is required
              rule: has(self.mounts) || has(self.attachments) || has(self.discard)
            - fieldPath: .pods.uid
              message: an object with an author needs pods.name and pods.uid, which
                kubectl get pod NAME -o jsonpath={.metadata.uid} prints
              rule: '!has(self.author) || has(self.pods.uid)'
            - message: 'user must be the author''s name: remove it'
              rule: '!has(self.author) || !has(self.user) || self.user == self.author.name'
            - message: 'the author cannot be added, removed or replaced: create another
                object'
              rule: has(self.author) == has(oldSelf.author) && (!has(self.author)
                || self.author.name == oldSelf.author.name)
          status:
            default:
              conditions:
              - lastTransitionTime: "1970-01-01T00:00:00Z"
                message: waiting for the controller, which runs if the chart has controller.enabled
                  and serves this namespace
                reason: WaitingForController
                status: Unknown
                type: Ready
            description: status is the state of the mounts. It applies to the spec
              if the Ready condition has its generation.
            minProperties: 1
            properties:
              conditions:
                description: |-
                  conditions has the Ready condition. It is true if all selected Pods have all mounts, no Pod still has a removed
                  one, and the copies in spec.discard are gone. Otherwise it has the reason of the first Pod in pods, or NoPods.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              mounts:
                description: |-
                  mounts has the state of each target, including removed ones until they are unmounted. With several Pods, it is
                  the state in the Pod that is furthest from ready.
                items:
                  description: MountStatus is the state of one mount.
                  properties:
                    copyID:
                      description: copyID is the ID of the writable copy that is mounted,
                        for spec.discard. It is set only if one Pod is selected.
                      maxLength: 64
                      minLength: 1
                      type: string
                    message:
                      description: message explains the state to people.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    reason:
                      description: reason is the cause of the state, for programs,
                        such as PolicyDenied or TargetTaken.
                      maxLength: 128
                      minLength: 1
                      type: string
                    size:
                      description: size is the size of that copy.
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                      type: string
                    state:
                      description: state is Pending, Mounted, Failed (until its cause
                        is removed), Skipped (by onlyWithOtherHome) or Unmounting.
                      enum:
                      - Pending
                      - Mounted
                      - Failed
                      - Skipped
                      - Unmounting
                      type: string
                    target:
                      description: target is the mount's target.
                      maxLength: 383
                      minLength: 1
                      type: string
                  required:
                  - reason
                  - state
                  - target
                  type: object
                maxItems: 128
                type: array
                x-kubernetes-list-type: atomic
              pods:
                description: 'pods has up to 20 of those Pods: first the ones with
                  a failure, then the other ones that are not ready.'
                items:
                  description: PodStatus is the state of the object's mounts in one
                    Pod.
                  properties:
                    message:
                      description: message explains to people which mounts are missing,
                        and why.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    name:
                      description: name is the Pod's name.
                      maxLength: 253
                      minLength: 1
                      type: string
                    ready:
                      description: ready is true if the Pod has all mounts, and no
                        removed one.
                      type: boolean
                    reason:
                      description: reason is that of the Pod's first mount that has
                        failed, or else of the first that it waits for.
                      maxLength: 128
                      minLength: 1
                      type: string
                    targets:
                      description: targets are the targets of this object in the Pod,
                        including removed ones until their unmount is confirmed.
                      items:
                        maxLength: 383
                        type: string
                      maxItems: 128
                      type: array
                      x-kubernetes-list-type: atomic
                  required:
                  - name
                  type: object
                maxItems: 20
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              readyPods:
                description: readyPods is the number of those that are ready.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              summary:
                description: summary has both numbers for kubectl get, such as "2/3".
                maxLength: 32
                minLength: 1
                type: string
              totalPods:
                description: totalPods is the number of Pods that are selected, or
                  still have a mount of this object.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              unmountedCopies:
                description: |-
                  unmountedCopies are the writable copies of this object's user that the Pod keeps but does not mount. They take
                  space until they are discarded. They are listed only if one Pod is selected.
                items:
                  description: CopyStatus describes a writable copy that is not mounted.
                  properties:
                    base:
                      description: base describes the copy's base to people.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    id:
                      description: id is the copy's ID, for spec.discard.
                      maxLength: 64
                      minLength: 1
                      type: string
                    size:
                      description: size is the space that the copy reserves on the
                        node's disk.
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                      type: string
                    target:
                      description: target is where the copy was mounted. A mount with
                        this target and the same base brings its changes back.
                      maxLength: 383
                      minLength: 1
                      type: string
                  required:
                  - id
                  - target
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-type: atomic
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name may have at most 100 characters
          rule: size(self.metadata.name) <= 100
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountsnapshots.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountSnapshot
    listKind: MountSnapshotList
    plural: mountsnapshots
    shortNames:
    - msnap
    singular: mountsnapshot
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.base.summary
      name: Base
      type: string
    - jsonPath: .status.size
      name: Size
      type: string
    - jsonPath: .status.podName
      name: Pod
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountSnapshot is a crash-consistent image of the changes in a writable copy or a Workspace, taken once. Any
          Pod of the namespace can mount a fork of it. Deleting it frees its storage, and does not affect mounted forks.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: spec names the writable copy to take a snapshot of.
            properties:
              author:
                description: |-
                  author is the requester, as `kubectl auth whoami` shows it. It is required without the verb "delegate". Only the
                  author or an administrator may then change or delete the object.
                properties:
                  groups:
                    description: groups are the user's groups. Those that grant the
                      rights suffice.
                    items:
                      maxLength: 512
                      type: string
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: atomic
                  name:
                    description: name is the user name.
                    maxLength: 255
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              pod:
                description: pod selects a Pod in this namespace that is running or
                  terminating.
                minProperties: 1
                properties:
                  name:
                    description: name selects the Pod with this name.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  sandboxClaim:
                    description: sandboxClaim selects the current Pod of this SandboxClaim
                      (kubernetes-sigs/agent-sandbox).
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  uid:
                    description: uid selects the Pod of that name only if it has this
                      UID.
                    maxLength: 64
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: 'a snapshot is taken once: create another one'
                  rule: self == oldSelf
                - message: exactly one of name and sandboxClaim is required
                  rule: has(self.name) != has(self.sandboxClaim)
                - fieldPath: .uid
                  message: uid requires name
                  rule: '!has(self.uid) || has(self.name)'
              policy:
                default: default
                description: |-
                  policy is the name of the MountPolicy. The requester needs the verb "use" on it in this namespace, or "delegate"
                  in all. The policy "default" needs either in all.
                maxLength: 253
                minLength: 1
                type: string
              target:
                description: target is the target of a writable copy in that Pod,
                  whose source is git, image, empty, snapshot or workspace.
                maxLength: 383
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'a snapshot is taken once: create another one'
                  rule: self == oldSelf
                - message: must be one to three names separated by slashes, each of
                    at most 127 letters, digits, '.', '_' and '-', and not starting
                    with '.' or '-'
                  rule: self.matches(r'^\w[\w.-]{0,126}(/\w[\w.-]{0,126}){0,2}$')
              ttlSeconds:
                description: ttlSeconds is how long after its creation the snapshot
                  is deleted. By default it is kept.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              user:
                description: user is the user that a service acts for, and the value
                  of $(user). Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
              workspace:
                description: workspace names a Workspace, mounted or not, in place
                  of pod and target.
                properties:
                  name:
                    description: name is the name of a Workspace in this namespace.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  recovered:
                    description: recovered selects the changes of a writer in the
                      Workspace's status.recovered.
                    maxLength: 64
                    minLength: 1
                    pattern: ^\w[\w.-]*$
                    type: string
                required:
                - name
                type: object
                x-kubernetes-validations:
                - message: 'a snapshot is taken once: create another one'
                  rule: self == oldSelf
            type: object
            x-kubernetes-validations:
            - message: either pod and target, or workspace is required
              rule: 'has(self.workspace) ? !has(self.pod) && !has(self.target) : has(self.pod)
                && has(self.target)'
            - fieldPath: .pod.uid
              message: an object with an author needs pod.name and pod.uid, which
                kubectl get pod NAME -o jsonpath={.metadata.uid} prints
              rule: '!has(self.author) || !has(self.pod) || has(self.pod.uid)'
            - message: 'a snapshot is taken once: create another one'
              rule: 'self.policy == oldSelf.policy && has(self.workspace) == has(oldSelf.workspace)
                && (has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user
                : !has(oldSelf.user))'
            - message: 'user must be the author''s name: remove it'
              rule: '!has(self.author) || !has(self.user) || self.user == self.author.name'
            - message: 'the author cannot be added, removed or replaced: create another
                object'
              rule: has(self.author) == has(oldSelf.author) && (!has(self.author)
                || self.author.name == oldSelf.author.name)
          status:
            default:
              conditions:
              - lastTransitionTime: "1970-01-01T00:00:00Z"
                message: waiting for the snapshot controller, which runs if the chart
                  has copyOnWrite.enabled, sharedVolume.claimName and controller.enabled,
                  and serves this namespace
                reason: WaitingForController
                status: Unknown
                type: Ready
            description: status is the progress or the result.
            minProperties: 1
            properties:
              base:
                description: base is what the changes apply to, and so the base of
                  a fork.
                properties:
                  empty:
                    description: empty is the base of a scratch directory.
                    type: object
                  git:
                    description: git is a commit. It has no branch, because the snapshot
                      has the copy's branches.
                    properties:
                      branch:
                        description: |-
                          branch is the branch that a writable copy starts on. It points to commit, and so does its upstream
                          origin/BRANCH. Without it, HEAD is detached.
                        maxLength: 250
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: must be the name of a branch, such as main or fix/typo
                          rule: size(bytes(self)) <= 250 && !self.matches(r'[\p{Cc}\pZ~^:?*\[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$')
                      commit:
                        description: 'commit is the full ID of the commit: 40 lower-case
                          hexadecimal digits.'
                        maxLength: 250
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'must be a commit ID of 40 lower-case hexadecimal
                            digits: git ls-remote prints that of a branch or a tag'
                          rule: self.matches('^[0-9a-f]{40}$')
                      depth:
                        description: depth limits the history of a writable copy to
                          this many commits, as in git clone. Defaults to all.
                        format: int32
                        maximum: 2147483647
                        minimum: 1
                        type: integer
                      secretName:
                        description: |-
                          secretName names a Secret with credentials. It must have the label mounts.datalayer.io/mountable=true, or be
                          owned by the Pod.
                        maxLength: 253
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: must be the name of an object, with lower-case
                            letters, digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                          rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                            && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                      url:
                        description: url is https://HOST/PATH, ssh://git@HOST/PATH
                          or git@HOST:PATH.
                        maxLength: 2048
                        minLength: 1
                        type: string
                    required:
                    - commit
                    - url
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .url
                      message: 'must not have credentials: put them into a Secret,
                        and set secretName'
                      rule: '!self.url.matches(''^https://[^/]*@'')'
                    - fieldPath: .url
                      message: must be https://HOST/PATH, ssh://git@HOST/PATH or git@HOST:PATH
                      rule: self.url.matches(r'^((https://|ssh://git@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|git@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                    - fieldPath: .url
                      message: 'must name a host, without credentials: a DNS name,
                        an IPv4 address, or an IPv6 address in brackets'
                      rule: self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                        && !self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
                    - fieldPath: .url
                      message: must be ASCII without white space, a query, a fragment,
                        a backslash, an invalid escape, or a segment that is . or
                        .. or starts with -
                      rule: '!self.url.matches(r''[^!-~]|[?#\\]'') && !self.url.matches(r''(?i)[/:](-|%2d|(\.|%2e){1,2}(/|$))|%(.?$|[^2-9a-f]|.[^0-9a-f]|2f|5c|7f|c2%[89])'')'
                    - fieldPath: .url
                      message: 'looks like a template, but only $(user), $(namespace)
                        and $(metadata.labels[''KEY'']) are expanded: use one of those'
                      rule: self.url.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                        && !self.url.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                        -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                  image:
                    description: image is an image, with its digest.
                    properties:
                      reference:
                        description: reference is [registry/]repository[:tag][@sha256:digest].
                          The image is pulled with the Pod's imagePullSecrets.
                        maxLength: 512
                        minLength: 1
                        type: string
                    required:
                    - reference
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .reference
                      message: must be [registry/]repository[:tag][@sha256:digest],
                        with a lower-case repository and without a scheme or credentials
                      rule: 'self.reference.contains(''$('') ? self.reference.matches(r"^([\w.:/@-]|\$\((user|namespace|metadata\.labels\[''[\w./-]+''\])\))+$")
                        : !self.reference.matches(''^[^@]{256}'') && self.reference.matches(r''^(([a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(:\d{1,5})?/)?[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[a-f0-9]{64})?$'')'
                  summary:
                    description: summary describes the base for kubectl get.
                    maxLength: 4096
                    minLength: 1
                    type: string
                required:
                - summary
                type: object
                x-kubernetes-validations:
                - message: exactly one of the fields in [git image empty] must be
                    set
                  rule: (has(self.git)?1:0)+(has(self.image)?1:0)+(has(self.empty)?1:0)
                    == 1
              conditions:
                description: |-
                  conditions has the Ready condition, which is true once the snapshot is stored. Until then its reason is
                  WaitingForController or InProgress. Any other reason is a failure, which is final.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              copyID:
                description: copyID is the ID of the writable copy that the snapshot
                  is taken of.
                maxLength: 64
                minLength: 1
                type: string
              copySize:
                description: copySize is the size of that copy, and the default size
                  of a fork.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              digest:
                description: digest is the file's digest, "sha256:HEX".
                maxLength: 128
                minLength: 1
                type: string
              pausedMilliseconds:
                description: pausedMilliseconds is how long writes to the copy were
                  blocked.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              podName:
                description: podName is the name of the Pod that the snapshot is taken
                  of.
                maxLength: 253
                minLength: 1
                type: string
              podUID:
                description: podUID is the UID of that Pod.
                maxLength: 64
                minLength: 1
                type: string
              size:
                description: size is the size of the snapshot's file on the shared
                  volume, rounded up for display.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              totalBytes:
                description: totalBytes is the size of that file in bytes. While the
                  snapshot is in progress, it is unset or an estimate.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              writtenBytes:
                description: writtenBytes is how many of those bytes have been written.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: workspaces.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: Workspace
    listKind: WorkspaceList
    plural: workspaces
    shortNames:
    - ws
    singular: workspace
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.base.summary
      name: Base
      type: string
    - jsonPath: .status.size
      name: Size
      type: string
    - jsonPath: .status.used
      name: Used
      type: string
    - jsonPath: .status.podName
      name: Pod
      type: string
    - jsonPath: .status.conditions[?(@.type=="Saved")].status
      name: Saved
      type: string
    - jsonPath: .status.savedAt
      name: Last-Save
      type: date
    - jsonPath: .status.nodeName
      name: Node
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="ChangesLost")].status
      name: Changes-Lost
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          Workspace is a writable copy that outlives its Pod: it is saved to the shared volume, and continues in the next Pod
          that mounts it, on any node. One Pod has it at a time. Deleting it frees its storage, but waits while it is mounted.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: spec has the base and the size.
            properties:
              author:
                description: |-
                  author is the requester, as `kubectl auth whoami` shows it. It is required without the verb "delegate". Only the
                  author or an administrator may then change or delete the object.
                properties:
                  groups:
                    description: groups are the user's groups. Those that grant the
                      rights suffice.
                    items:
                      maxLength: 512
                      type: string
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: atomic
                  name:
                    description: name is the user name.
                    maxLength: 255
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              discard:
                description: |-
                  discard lists writers whose lost changes are not wanted. That deletes what was recovered of them, and ends the
                  condition ChangesLost. So does the value of status.lostRecord.
                items:
                  description: WriterID is the ID of a node's copy of a workspace,
                    or the name of a save.
                  maxLength: 64
                  minLength: 1
                  pattern: ^\w[\w.-]*$
                  type: string
                maxItems: 64
                type: array
                x-kubernetes-list-type: set
              git:
                description: git is a commit of a Git repository. Its url and secretName
                  may change, as when the repository has moved.
                properties:
                  branch:
                    description: |-
                      branch is the branch that a writable copy starts on. It points to commit, and so does its upstream
                      origin/BRANCH. Without it, HEAD is detached.
                    maxLength: 250
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: must be the name of a branch, such as main or fix/typo
                      rule: size(bytes(self)) <= 250 && !self.matches(r'[\p{Cc}\pZ~^:?*\[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$')
                  commit:
                    description: 'commit is the full ID of the commit: 40 lower-case
                      hexadecimal digits.'
                    maxLength: 250
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be a commit ID of 40 lower-case hexadecimal digits:
                        git ls-remote prints that of a branch or a tag'
                      rule: self.matches('^[0-9a-f]{40}$')
                  depth:
                    description: depth limits the history of a writable copy to this
                      many commits, as in git clone. Defaults to all.
                    format: int32
                    maximum: 2147483647
                    minimum: 1
                    type: integer
                  secretName:
                    description: |-
                      secretName names a Secret with credentials. It must have the label mounts.datalayer.io/mountable=true, or be
                      owned by the Pod.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: must be the name of an object, with lower-case letters,
                        digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                      rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                        && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                  url:
                    description: url is https://HOST/PATH, ssh://git@HOST/PATH or
                      git@HOST:PATH.
                    maxLength: 2048
                    minLength: 1
                    type: string
                required:
                - commit
                - url
                type: object
                x-kubernetes-validations:
                - message: 'the base cannot change: create another Workspace'
                  rule: 'self.commit == oldSelf.commit && (has(self.depth) ? self.depth
                    : 0) == (has(oldSelf.depth) ? oldSelf.depth : 0) && (has(self.branch)
                    ? has(oldSelf.branch) && self.branch == oldSelf.branch : !has(oldSelf.branch))'
                - fieldPath: .url
                  message: 'must not have credentials: put them into a Secret, and
                    set secretName'
                  rule: '!self.url.matches(''^https://[^/]*@'')'
                - fieldPath: .url
                  message: must be https://HOST/PATH, ssh://git@HOST/PATH or git@HOST:PATH
                  rule: self.url.matches(r'^((https://|ssh://git@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|git@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                - fieldPath: .url
                  message: 'must name a host, without credentials: a DNS name, an
                    IPv4 address, or an IPv6 address in brackets'
                  rule: self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                    && !self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
                - fieldPath: .url
                  message: must be ASCII without white space, a query, a fragment,
                    a backslash, an invalid escape, or a segment that is . or .. or
                    starts with -
                  rule: '!self.url.matches(r''[^!-~]|[?#\\]'') && !self.url.matches(r''(?i)[/:](-|%2d|(\.|%2e){1,2}(/|$))|%(.?$|[^2-9a-f]|.[^0-9a-f]|2f|5c|7f|c2%[89])'')'
                - fieldPath: .url
                  message: 'looks like a template, but only $(user), $(namespace)
                    and $(metadata.labels[''KEY'']) are expanded: use one of those'
                  rule: self.url.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                    && !self.url.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                    -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
              image:
                description: image is an OCI image. The first mount pins its digest.
                properties:
                  reference:
                    description: reference is [registry/]repository[:tag][@sha256:digest].
                      The image is pulled with the Pod's imagePullSecrets.
                    maxLength: 512
                    minLength: 1
                    type: string
                required:
                - reference
                type: object
                x-kubernetes-validations:
                - message: 'the base cannot change: create another Workspace'
                  rule: self.reference == oldSelf.reference
                - fieldPath: .reference
                  message: must be [registry/]repository[:tag][@sha256:digest], with
                    a lower-case repository and without a scheme or credentials
                  rule: 'self.reference.contains(''$('') ? self.reference.matches(r"^([\w.:/@-]|\$\((user|namespace|metadata\.labels\[''[\w./-]+''\])\))+$")
                    : !self.reference.matches(''^[^@]{256}'') && self.reference.matches(r''^(([a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(:\d{1,5})?/)?[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[a-f0-9]{64})?$'')'
              policy:
                default: default
                description: |-
                  policy is the name of the MountPolicy. The requester needs the verb "use" on it in this namespace, or "delegate"
                  in all. The policy "default" needs either in all.
                maxLength: 253
                minLength: 1
                type: string
              saveIntervalSeconds:
                description: saveIntervalSeconds is the time between saves while the
                  workspace is mounted and has changes. Defaults to 300.
                format: int32
                maximum: 2147483647
                minimum: 5
                type: integer
              saveRequest:
                description: saveRequest asks for a save when it is raised. The save
                  has ended once status.saveRequest is at least as high.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              size:
                description: |-
                  size limits the changes, from 16Mi to 4Ti, and counts against limits.stored. It defaults as in copyOnWrite, and
                  may grow, also while the workspace is mounted.
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: must be from 16Mi to 4Ti, such as 500Mi or 1.5Gi
                  rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi'))
                    && !quantity(self).isGreaterThan(quantity('4Ti'))
              snapshot:
                description: snapshot is a MountSnapshot, which may be deleted once
                  the workspace is ready.
                properties:
                  name:
                    description: |-
                      name is the name of a MountSnapshot in this namespace. The fork is mounted once that is ready. The policy must
                      allow a writable copy of the snapshot's base.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  secretName:
                    description: |-
                      secretName names a Secret with credentials for a base that is a Git repository. Defaults to the Secret in the
                      snapshot's status.base.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: must be the name of an object, with lower-case letters,
                        digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                      rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                        && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                required:
                - name
                type: object
                x-kubernetes-validations:
                - message: 'the base cannot change: create another Workspace'
                  rule: self.name == oldSelf.name
              takeover:
                description: |-
                  takeover accepts a loss of changes. With the value of status.writer, the next Pod continues from the last save
                  although that writer has not released the workspace. With the name of a damaged save, it continues from the one
                  before. It is not needed if the writer's Node is deleted or has the taint node.kubernetes.io/out-of-service.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
              user:
                description: user is the user that a service acts for, and the value
                  of $(user). Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
            type: object
            x-kubernetes-validations:
            - message: 'the base cannot change: create another Workspace'
              rule: has(self.git) == has(oldSelf.git) && has(self.image) == has(oldSelf.image)
                && has(self.snapshot) == has(oldSelf.snapshot)
            - fieldPath: .user
              message: 'the user cannot change: fork a snapshot of the workspace'
              rule: 'has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user
                : !has(oldSelf.user)'
            - message: git.url and image.reference must not have variables, because
                the base is the same in every Pod
              rule: (!has(self.git) || !self.git.url.contains('$(')) && (!has(self.image)
                || !self.image.reference.contains('$('))
            - message: at most one of the fields in [git image snapshot] may be set
              rule: (has(self.git)?1:0)+(has(self.image)?1:0)+(has(self.snapshot)?1:0)
                <= 1
            - message: 'user must be the author''s name: remove it'
              rule: '!has(self.author) || !has(self.user) || self.user == self.author.name'
            - message: 'the author cannot be added, removed or replaced: create another
                object'
              rule: has(self.author) == has(oldSelf.author) && (!has(self.author)
                || self.author.name == oldSelf.author.name)
          status:
            default:
              conditions:
              - lastTransitionTime: "1970-01-01T00:00:00Z"
                message: waiting for the snapshot controller, which runs if the chart
                  has copyOnWrite.enabled, sharedVolume.claimName and controller.enabled,
                  and serves this namespace
                reason: WaitingForController
                status: Unknown
                type: Ready
            description: status says who has the workspace, and what is stored.
            minProperties: 1
            properties:
              base:
                description: base is what the changes apply to.
                properties:
                  empty:
                    description: empty is the base of a scratch directory.
                    type: object
                  git:
                    description: git is a commit. It has no branch, because the snapshot
                      has the copy's branches.
                    properties:
                      branch:
                        description: |-
                          branch is the branch that a writable copy starts on. It points to commit, and so does its upstream
                          origin/BRANCH. Without it, HEAD is detached.
                        maxLength: 250
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: must be the name of a branch, such as main or fix/typo
                          rule: size(bytes(self)) <= 250 && !self.matches(r'[\p{Cc}\pZ~^:?*\[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$')
                      commit:
                        description: 'commit is the full ID of the commit: 40 lower-case
                          hexadecimal digits.'
                        maxLength: 250
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'must be a commit ID of 40 lower-case hexadecimal
                            digits: git ls-remote prints that of a branch or a tag'
                          rule: self.matches('^[0-9a-f]{40}$')
                      depth:
                        description: depth limits the history of a writable copy to
                          this many commits, as in git clone. Defaults to all.
                        format: int32
                        maximum: 2147483647
                        minimum: 1
                        type: integer
                      secretName:
                        description: |-
                          secretName names a Secret with credentials. It must have the label mounts.datalayer.io/mountable=true, or be
                          owned by the Pod.
                        maxLength: 253
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: must be the name of an object, with lower-case
                            letters, digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                          rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                            && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                      url:
                        description: url is https://HOST/PATH, ssh://git@HOST/PATH
                          or git@HOST:PATH.
                        maxLength: 2048
                        minLength: 1
                        type: string
                    required:
                    - commit
                    - url
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .url
                      message: 'must not have credentials: put them into a Secret,
                        and set secretName'
                      rule: '!self.url.matches(''^https://[^/]*@'')'
                    - fieldPath: .url
                      message: must be https://HOST/PATH, ssh://git@HOST/PATH or git@HOST:PATH
                      rule: self.url.matches(r'^((https://|ssh://git@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|git@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                    - fieldPath: .url
                      message: 'must name a host, without credentials: a DNS name,
                        an IPv4 address, or an IPv6 address in brackets'
                      rule: self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                        && !self.url.matches(r'^(https://|ssh://git@|git@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
                    - fieldPath: .url
                      message: must be ASCII without white space, a query, a fragment,
                        a backslash, an invalid escape, or a segment that is . or
                        .. or starts with -
                      rule: '!self.url.matches(r''[^!-~]|[?#\\]'') && !self.url.matches(r''(?i)[/:](-|%2d|(\.|%2e){1,2}(/|$))|%(.?$|[^2-9a-f]|.[^0-9a-f]|2f|5c|7f|c2%[89])'')'
                    - fieldPath: .url
                      message: 'looks like a template, but only $(user), $(namespace)
                        and $(metadata.labels[''KEY'']) are expanded: use one of those'
                      rule: self.url.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                        && !self.url.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                        -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                  image:
                    description: image is an image, with its digest.
                    properties:
                      reference:
                        description: reference is [registry/]repository[:tag][@sha256:digest].
                          The image is pulled with the Pod's imagePullSecrets.
                        maxLength: 512
                        minLength: 1
                        type: string
                    required:
                    - reference
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .reference
                      message: must be [registry/]repository[:tag][@sha256:digest],
                        with a lower-case repository and without a scheme or credentials
                      rule: 'self.reference.contains(''$('') ? self.reference.matches(r"^([\w.:/@-]|\$\((user|namespace|metadata\.labels\[''[\w./-]+''\])\))+$")
                        : !self.reference.matches(''^[^@]{256}'') && self.reference.matches(r''^(([a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(:\d{1,5})?/)?[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[a-f0-9]{64})?$'')'
                  summary:
                    description: summary describes the base for kubectl get.
                    maxLength: 4096
                    minLength: 1
                    type: string
                required:
                - summary
                type: object
                x-kubernetes-validations:
                - message: exactly one of the fields in [git image empty] must be
                    set
                  rule: (has(self.git)?1:0)+(has(self.image)?1:0)+(has(self.empty)?1:0)
                    == 1
              conditions:
                description: |-
                  conditions has Ready, which is true if the workspace has its size and can be mounted; Saved, which is false while
                  saves fail or are overdue, and unknown while one is awaited; and, after a takeover, ChangesLost.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              imageDigest:
                description: imageDigest is the digest that the base image had at
                  the first mount.
                maxLength: 1024
                minLength: 1
                type: string
              lostRecord:
                description: lostRecord is "record-NUMBER" if the claim has gone back
                  from that record, as after the restore of a backup.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
              nodeName:
                description: nodeName is that Pod's node.
                maxLength: 1024
                minLength: 1
                type: string
              omitted:
                description: omitted describes what the last save could not store,
                  such as devices.
                maxLength: 1024
                minLength: 1
                type: string
              podName:
                description: podName is the Pod that has the workspace, until its
                  final save is stored.
                maxLength: 1024
                minLength: 1
                type: string
              record:
                description: record is the number of the latest record on the shared
                  volume.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              recovered:
                description: recovered lists the changes that writers have stored
                  after a takeover. A MountSnapshot can take each.
                items:
                  description: RecoveredChanges is the whole workspace as a writer
                    had it when it noticed a takeover.
                  properties:
                    bytes:
                      description: bytes is their size on the shared volume.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                    podName:
                      description: podName is the Pod that made the changes.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    writer:
                      description: writer is its ID, for a MountSnapshot's spec.workspace.recovered
                        and for spec.discard.
                      maxLength: 64
                      minLength: 1
                      pattern: ^\w[\w.-]*$
                      type: string
                  required:
                  - writer
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-type: atomic
              saveRequest:
                description: saveRequest is the last spec.saveRequest that has ended.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              saveRequestError:
                description: saveRequestError is why that save has failed. It is unset
                  if the save is stored.
                maxLength: 1024
                minLength: 1
                type: string
              savedAt:
                description: savedAt is the time of the last save. Nothing is saved
                  while nothing changes.
                format: date-time
                type: string
              size:
                description: size is the size that is allowed and charged.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              snapshot:
                description: snapshot is the base snapshot.
                properties:
                  bytes:
                    description: bytes is the size of its file.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  ref:
                    description: ref is "NAME@UID@DIGEST".
                    maxLength: 1024
                    minLength: 1
                    type: string
                  shared:
                    description: shared is true if it is another user's, so that each
                      mount needs it in the policy's snapshotNames.
                    type: boolean
                required:
                - ref
                type: object
              takeover:
                description: takeover is the writer or the damaged save that the next
                  Pod may pass over.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
              totalBytes:
                description: totalBytes estimates the size of a long save or restore
                  that is in progress.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              used:
                description: used is how much of it the changes took at the last save.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              writer:
                description: writer is the ID of that node's copy, for spec.takeover.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
              writtenBytes:
                description: writtenBytes is how many of those bytes have been written.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - fieldPath: .spec.size
          message: a workspace cannot shrink below status.size
          rule: '!has(self.spec.size) || !has(self.status) || !has(self.status.size)
            || !self.spec.size.matches(r''^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$'')
            || !self.status.size.matches(r''^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$'')
            || !quantity(self.spec.size).isLessThan(quantity(self.status.size))'
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountexports.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountExport
    listKind: MountExportList
    plural: mountexports
    singular: mountexport
  scope: Namespaced
  versions:
  - name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountExport proves who asks for the changes in a MountSnapshot or a Workspace. Clients create one for each diff or
          export. Its name is the SHA-256 of a token that can be used once; it is deleted then, or after five minutes.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: spec names what to read, and for whom.
            minProperties: 1
            properties:
              author:
                description: |-
                  author is the requester, as `kubectl auth whoami` shows it. It is required without the verb "delegate". Only the
                  author or an administrator may then change or delete the object.
                properties:
                  groups:
                    description: groups are the user's groups. Those that grant the
                      rights suffice.
                    items:
                      maxLength: 512
                      type: string
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: atomic
                  name:
                    description: name is the user name.
                    maxLength: 255
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              policy:
                default: default
                description: |-
                  policy is the name of the MountPolicy. The requester needs the verb "use" on it in this namespace, or "delegate"
                  in all. The policy "default" needs either in all.
                maxLength: 253
                minLength: 1
                type: string
              snapshotName:
                description: snapshotName is a MountSnapshot in this namespace.
                maxLength: 253
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'must be the name of an object: lower-case letters, digits,
                    ''-'' and ''.'''
                  rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
              user:
                description: user is the user that a service acts for, and the value
                  of $(user). Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
              workspaceName:
                description: workspaceName is a Workspace in this namespace, whose
                  last save is read.
                maxLength: 253
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'must be the name of an object: lower-case letters, digits,
                    ''-'' and ''.'''
                  rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
            type: object
            x-kubernetes-validations:
            - message: 'an export cannot change: create another one'
              rule: self == oldSelf
            - message: exactly one of the fields in [snapshotName workspaceName] must
                be set
              rule: (has(self.snapshotName)?1:0)+(has(self.workspaceName)?1:0) ==
                1
            - message: 'user must be the author''s name: remove it'
              rule: '!has(self.author) || !has(self.user) || self.user == self.author.name'
            - message: 'the author cannot be added, removed or replaced: create another
                object'
              rule: has(self.author) == has(oldSelf.author) && (!has(self.author)
                || self.author.name == oldSelf.author.name)
          status:
            description: status says where to send the token.
            minProperties: 1
            properties:
              service:
                description: service is "NAMESPACE/NAME" of the snapshot controller's
                  Service.
                maxLength: 1024
                minLength: 1
                type: string
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountpolicies.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountPolicy
    listKind: MountPolicyList
    plural: mountpolicies
    shortNames:
    - mpol
    singular: mountpolicy
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.namespaces
      name: Namespaces
      type: integer
    - jsonPath: .status.bindings
      name: Bindings
      type: integer
    - jsonPath: .status.users
      name: Users
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountPolicy defines what may be mounted, and in which namespaces. RBAC defines who may use it, with the verbs
          "use" and "delegate". Mounts that it no longer allows are unmounted.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: spec lists what is allowed. Everything else is refused.
            properties:
              allow:
                description: allow has the rules. A mount is allowed if one of them
                  allows all of it.
                items:
                  description: |-
                    Rule allows some mounts of exactly one source: home, sharedFolder, nfs, git, bucket, bridge, secret,
                    persistentVolumeClaim, image or empty. A fork or a workspace needs a rule for its base.

                    Paths, URLs, references and names are patterns. "*" matches any part of one path segment, and a final "/**" any
                    number of segments, even none. $(user), $(namespace) and $(metadata.labels['KEY']) expand as in a MountBinding; an
                    empty one matches nothing. A segment has at most one variable or "*".
                  properties:
                    allowExec:
                      description: allowExec is whether the mount may allow executing
                        files. If false, the mount must set it too. Defaults to true.
                      type: boolean
                    bridge:
                      description: bridge allows folders on users' computers.
                      properties:
                        secretNames:
                          description: secretNames are the Secrets that the mount
                            may take its token from, besides those that its Pod owns.
                          items:
                            description: NamePattern is a Pattern for one name.
                            maxLength: 512
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: 'must match one name: it has no slash, and
                                at most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                              rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        uid:
                          description: uid is a pattern, usually "*".
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must match one name: it has no slash, and at
                              most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                            rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                      required:
                      - uid
                      type: object
                    bucket:
                      description: bucket allows S3 buckets.
                      properties:
                        name:
                          description: name is a pattern, such as "lake" or "*".
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must match one name: it has no slash, and at
                              most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                            rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                        prefix:
                          description: prefix is a pattern, such as "$(namespace)/**",
                            or "**" for any. Without it, the mount must have no prefix.
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: a path segment may have one of *, $(user), $(namespace)
                              and $(metadata.labels['KEY']); ** must be the whole
                              last segment
                            rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                          - message: write the path without . and .. segments
                            rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                        roles:
                          description: roles are the roles that the mount may name,
                            or "*" for any. By default none.
                          items:
                            maxLength: 63
                            type: string
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        secretNames:
                          description: secretNames are the Secrets that the mount
                            may take credentials from. By default none.
                          items:
                            description: NamePattern is a Pattern for one name.
                            maxLength: 512
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: 'must match one name: it has no slash, and
                                at most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                              rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                      required:
                      - name
                      type: object
                    copyOnWrite:
                      description: copyOnWrite limits the writable copies of git,
                        image, sharedFolder and empty. By default they may have 4Gi.
                      properties:
                        maxSize:
                          description: maxSize is the largest size of a copy, from
                            16Mi to 4Ti, or "0" to forbid copies. Defaults to 4Gi.
                          maxLength: 32
                          type: string
                          x-kubernetes-validations:
                          - message: must be 0, or from 16Mi to 4Ti, such as 500Mi
                              or 1.5Gi
                            rule: self == '0' || self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$')
                              && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))
                        snapshotNames:
                          description: snapshotNames are the MountSnapshots that a
                            copy may start from, besides those of its own user.
                          items:
                            description: NamePattern is a Pattern for one name.
                            maxLength: 512
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: 'must match one name: it has no slash, and
                                at most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                              rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        workspaceNames:
                          description: workspaceNames are the Workspaces of other
                            users that may be mounted, changed there, snapshotted
                            and exported.
                          items:
                            description: NamePattern is a Pattern for one name.
                            maxLength: 512
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: 'must match one name: it has no slash, and
                                at most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                              rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                      type: object
                    empty:
                      description: empty allows scratch directories.
                      type: object
                    git:
                      description: git allows Git repositories, at any commit.
                      properties:
                        secretNames:
                          description: secretNames are the Secrets that the mount
                            may take credentials from. By default none.
                          items:
                            description: NamePattern is a Pattern for one name.
                            maxLength: 512
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: 'must match one name: it has no slash, and
                                at most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                              rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        url:
                          description: url is a pattern, such as "https://github.com/acme/*",
                            or "**" for any.
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: a path segment may have one of *, $(user), $(namespace)
                              and $(metadata.labels['KEY']); ** must be the whole
                              last segment
                            rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                          - message: write the path without . and .. segments
                            rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                      required:
                      - url
                      type: object
                    home:
                      description: home allows home folders.
                      properties:
                        path:
                          description: path is a pattern, such as "home/users/$(user)"
                            or "teams/$(namespace)/**".
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: a path segment may have one of *, $(user), $(namespace)
                              and $(metadata.labels['KEY']); ** must be the whole
                              last segment
                            rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                          - message: write the path without . and .. segments
                            rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                      required:
                      - path
                      type: object
                    image:
                      description: image allows OCI images.
                      properties:
                        reference:
                          description: |-
                            reference is a pattern, such as "ghcr.io/acme/**". Without a tag, it allows all tags and digests. Its registry
                            must be literal, because a user's own registry could claim any image in the node's cache.
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must name its registry without * or a variable,
                              as in ghcr.io/acme/**
                            rule: '!self.matches(''^/*[^/]*[*$].*/'')'
                          - message: a path segment may have one of *, $(user), $(namespace)
                              and $(metadata.labels['KEY']); ** must be the whole
                              last segment
                            rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                          - message: write the path without . and .. segments
                            rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                      required:
                      - reference
                      type: object
                    nfs:
                      description: nfs allows NFS exports.
                      properties:
                        path:
                          description: path is a pattern that starts with a slash,
                            such as "/exports/**".
                          maxLength: 512
                          minLength: 1
                          pattern: ^/
                          type: string
                          x-kubernetes-validations:
                          - message: a path segment may have one of *, $(user), $(namespace)
                              and $(metadata.labels['KEY']); ** must be the whole
                              last segment
                            rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                          - message: write the path without . and .. segments
                            rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                        server:
                          description: server is a pattern, such as "nas.example.org"
                            or "*".
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must match one name: it has no slash, and at
                              most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                            rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                      required:
                      - path
                      - server
                      type: object
                    owners:
                      description: |-
                        owners are the "uid:gid" that the mount may name as its owner, or "*" for any. By default it may name none, and
                        its files belong to the Pod's user.
                      items:
                        maxLength: 21
                        pattern: ^([*]|(0|[1-9][0-9]{0,9}):(0|[1-9][0-9]{0,9}))$
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    persistentVolumeClaim:
                      description: persistentVolumeClaim allows claims of the Pod's
                        namespace.
                      properties:
                        claimName:
                          description: claimName is a pattern, such as "data-$(user)"
                            or "*".
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must match one name: it has no slash, and at
                              most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                            rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                        subPath:
                          description: subPath is a pattern, such as "**" for any.
                            Without it, the mount must have no subPath.
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: a path segment may have one of *, $(user), $(namespace)
                              and $(metadata.labels['KEY']); ** must be the whole
                              last segment
                            rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                          - message: write the path without . and .. segments
                            rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                      required:
                      - claimName
                      type: object
                    readOnly:
                      description: |-
                        readOnly must be false to allow writes to the source. Defaults to true. It does not limit writable copies, which
                        leave their source unchanged.
                      type: boolean
                    secret:
                      description: secret allows Secrets as files.
                      properties:
                        name:
                          description: name is a pattern, such as "keys-$(user)".
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must match one name: it has no slash, and at
                              most one of *, $(user), $(namespace) and $(metadata.labels[''KEY''])'
                            rule: self.matches(r"^[^*$/{}<>]*(\*|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))?[^*$/{}<>]*$")
                      required:
                      - name
                      type: object
                    sharedFolder:
                      description: sharedFolder allows existing directories on the
                        shared volume.
                      properties:
                        path:
                          description: path is a pattern, such as "home/users/$(user)"
                            or "teams/$(namespace)/**".
                          maxLength: 512
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: a path segment may have one of *, $(user), $(namespace)
                              and $(metadata.labels['KEY']); ** must be the whole
                              last segment
                            rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                          - message: write the path without . and .. segments
                            rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                      required:
                      - path
                      type: object
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .copyOnWrite
                    message: requires git, image, sharedFolder or empty
                    rule: '!has(self.copyOnWrite) || has(self.git) || has(self.image)
                      || has(self.sharedFolder) || has(self.empty)'
                  - fieldPath: .copyOnWrite.snapshotNames
                    message: 'requires git, image or empty: a sharedFolder has no
                      snapshots'
                    rule: '!has(self.sharedFolder) || !has(self.copyOnWrite) || !has(self.copyOnWrite.snapshotNames)'
                  - fieldPath: .copyOnWrite.workspaceNames
                    message: 'requires git, image or empty: a sharedFolder is the
                      base of no workspace'
                    rule: '!has(self.sharedFolder) || !has(self.copyOnWrite) || !has(self.copyOnWrite.workspaceNames)'
                  - message: exactly one of the fields in [home sharedFolder nfs git
                      bucket bridge secret persistentVolumeClaim image empty] must
                      be set
                    rule: (has(self.home)?1:0)+(has(self.sharedFolder)?1:0)+(has(self.nfs)?1:0)+(has(self.git)?1:0)+(has(self.bucket)?1:0)+(has(self.bridge)?1:0)+(has(self.secret)?1:0)+(has(self.persistentVolumeClaim)?1:0)+(has(self.image)?1:0)+(has(self.empty)?1:0)
                      == 1
                maxItems: 64
                type: array
                x-kubernetes-list-type: atomic
              limits:
                description: |-
                  limits are the totals for each user. Exceeding one refuses new requests, and unmounts or deletes nothing. They
                  apply to every object with an author or a user. For authors, they default to 100 objects, 16Gi of nodeDisk,
                  8 holders and 32Gi stored.
                properties:
                  holders:
                    description: holders is the number of holder Pods that were started
                      for the user's volumes and images, and have not exited.
                    format: int32
                    maximum: 2147483647
                    minimum: 0
                    type: integer
                  nodeDisk:
                    description: nodeDisk is the sum of the sizes of writable copies,
                      mounted or not, and of the snapshot of each fork.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: must be a size, such as 0, 500Mi or 1.5Ti
                      rule: self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$')
                        && quantity(self).isLessThan(quantity('1Ei'))
                  objects:
                    description: objects is the number of MountBindings, MountSnapshots,
                      Workspaces and MountExports.
                    format: int32
                    maximum: 2147483647
                    minimum: 1
                    type: integer
                  stored:
                    description: stored is the size of the snapshots, and of each
                      workspace with its base snapshot and its recovered changes.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: must be a size, such as 0, 500Mi or 1.5Ti
                      rule: self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$')
                        && quantity(self).isLessThan(quantity('1Ei'))
                type: object
              namespaceSelector:
                description: |-
                  namespaceSelector selects the namespaces in which the policy applies. An empty selector selects all served
                  namespaces.
                properties:
                  matchExpressions:
                    description: matchExpressions is a list of label selector requirements.
                      The requirements are ANDed.
                    items:
                      description: |-
                        A label selector requirement is a selector that contains values, a key, and an operator that
                        relates the key and values.
                      properties:
                        key:
                          description: key is the label key that the selector applies
                            to.
                          type: string
                        operator:
                          description: |-
                            operator represents a key's relationship to a set of values.
                            Valid operators are In, NotIn, Exists and DoesNotExist.
                          type: string
                        values:
                          description: |-
                            values is an array of string values. If the operator is In or NotIn,
                            the values array must be non-empty. If the operator is Exists or DoesNotExist,
                            the values array must be empty. This array is replaced during a strategic
                            merge patch.
                          items:
                            type: string
                          type: array
                          x-kubernetes-list-type: atomic
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                    x-kubernetes-list-type: atomic
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: |-
                      matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels
                      map is equivalent to an element of matchExpressions, whose key field is "key", the
                      operator is "In", and the values array contains only "value". The requirements are ANDed.
                    type: object
                type: object
                x-kubernetes-map-type: atomic
            required:
            - namespaceSelector
            type: object
          status:
            description: status counts the users of the policy.
            minProperties: 1
            properties:
              bindings:
                description: bindings is the number of MountBindings that name the
                  policy.
                format: int32
                maximum: 2147483647
                minimum: 0
                type: integer
              conditions:
                description: |-
                  conditions has the Ready condition. It is false if a part of the policy can never match, such as an invalid
                  selector or a label that is not listed in the chart's controller.labels.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              namespaces:
                description: namespaces is the number of served namespaces that the
                  policy selects.
                format: int32
                maximum: 2147483647
                minimum: 0
                type: integer
              users:
                description: users is the number of different users of those objects.
                format: int32
                maximum: 2147483647
                minimum: 0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - fieldPath: .spec.allow
          message: 'only the policy default may allow images from any registry: name
            each, as in ghcr.io/acme/**'
          rule: self.metadata.name == 'default' || !has(self.spec.allow) || !self.spec.allow.exists(r,
            has(r.image) && r.image.reference == '**')
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountusages.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountUsage
    listKind: MountUsageList
    plural: mountusages
    singular: mountusage
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .user
      name: User
      type: string
    - jsonPath: .author
      name: Author
      type: boolean
    - jsonPath: .used.objects
      name: Objects
      type: integer
    - jsonPath: .used.nodeDisk
      name: Node-Disk
      type: string
    - jsonPath: .used.holders
      name: Holders
      type: integer
    - jsonPath: .used.stored
      name: Stored
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountUsage shows what a user to whom limits apply has in a namespace. Its name is [Access.UserID]. Only the
          controller writes it.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          author:
            description: author is true if that is the name in spec.author, and false
              if it is a service's spec.user.
            type: boolean
          bridgeSecrets:
            description: bridgeSecrets is the number of Secrets that the author has
              created for bridges.
            format: int32
            maximum: 2147483647
            minimum: 0
            type: integer
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          used:
            description: used is what counts against the limits.
            properties:
              holders:
                description: holders is the number of holder Pods that were started
                  for the user's volumes and images, and have not exited.
                format: int32
                maximum: 2147483647
                minimum: 0
                type: integer
              nodeDisk:
                description: nodeDisk is the sum of the sizes of writable copies,
                  mounted or not, and of the snapshot of each fork.
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: must be a size, such as 0, 500Mi or 1.5Ti
                  rule: self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') &&
                    quantity(self).isLessThan(quantity('1Ei'))
              objects:
                description: objects is the number of MountBindings, MountSnapshots,
                  Workspaces and MountExports.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              stored:
                description: stored is the size of the snapshots, and of each workspace
                  with its base snapshot and its recovered changes.
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: must be a size, such as 0, 500Mi or 1.5Ti
                  rule: self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') &&
                    quantity(self).isLessThan(quantity('1Ei'))
            type: object
          user:
            description: user is the user's name.
            maxLength: 255
            minLength: 1
            type: string
        required:
        - user
        type: object
    served: true
    storage: true
    subresources: {}

---
# Source: node-mounts/templates/controller.yaml
# Kept on uninstall, because deleting the CRD would delete all its objects.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: nm
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: datalayer-system
  name: mountrestrictions.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountRestriction
    listKind: MountRestrictionList
    plural: mountrestrictions
    singular: mountrestriction
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .allAuthors
      name: All-Authors
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountRestriction tells admission who may create no more objects in the namespace of the same name. It exists only
          while a limit is reached there, and only the controller writes it. It is cluster-scoped, so that the owner of that
          namespace can neither change it nor keep it from being created.
        properties:
          allAuthors:
            description: |-
              allAuthors is the message with which every new object with an author, and every new Secret of a bridge, is
              refused. If it is unset, only the listed users are.
            maxLength: 1024
            minLength: 1
            type: string
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          objectLimits:
            description: objectLimits are those of the policies that select the namespace,
              followed by the default for authors.
            items:
              description: ObjectLimit is the limits.objects of a policy.
              properties:
                objects:
                  description: objects is its limit.
                  format: int32
                  maximum: 2147483647
                  minimum: 1
                  type: integer
                policy:
                  description: policy is the name of a MountPolicy, or "*" for all
                    others. That limit applies only to authors.
                  maxLength: 253
                  minLength: 1
                  type: string
              required:
              - objects
              - policy
              type: object
            maxItems: 10000
            type: array
            x-kubernetes-list-type: atomic
          users:
            description: users have reached one of the objectLimits, or the limit
              on the Secrets of bridges.
            items:
              description: RestrictedUser is a user who has reached a limit.
              properties:
                author:
                  description: author is true if that is the name in spec.author,
                    and false if it is a service's spec.user.
                  type: boolean
                bridgeSecrets:
                  description: bridgeSecrets is the number of Secrets that the author
                    has created for bridges.
                  format: int32
                  maximum: 2147483647
                  minimum: 0
                  type: integer
                name:
                  description: name is the user's name.
                  maxLength: 255
                  minLength: 1
                  type: string
                objects:
                  description: objects is the number of the user's MountBindings,
                    MountSnapshots, Workspaces and MountExports.
                  format: int32
                  maximum: 2147483647
                  minimum: 0
                  type: integer
              required:
              - name
              type: object
            maxItems: 4000
            type: array
            x-kubernetes-list-type: atomic
        type: object
    served: true
    storage: true
    subresources: {}

---
# Source: node-mounts/templates/policy-roles.yaml
# For RoleBindings. An administrator also grants `use` or `delegate` on a MountPolicy, and a user's rights on their Pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: node-mounts-user
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings, mountsnapshots, workspaces, mountexports]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountusages]
    verbs: [get]
  # A RoleBinding limits this to its own namespace, whose labels policies select.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
  # The second verb subjects the holder to the admission policy datalayer-node-mounts-bridge-secrets.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create, create-for-bridge]

---
# Source: node-mounts/templates/policy-roles.yaml
# For RoleBindings. An administrator also grants `use` or `delegate` on a MountPolicy, and a user's rights on their Pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: node-mounts-service
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings, mountsnapshots, workspaces, mountexports]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountusages]
    verbs: [get]
  # Not for users: the spec of another user's Pod may have credentials.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]

---
# Source: node-mounts/templates/policy-roles.yaml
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
  name: datalayer-node-mounts-default-policy
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    resourceNames: [default]
    verbs: [use, delegate]

---
# Source: node-mounts/templates/policy-roles.yaml
# For `node-mounts can-i`.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: datalayer-node-mounts-policy-readers
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get, list]

---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: datalayer-node-mounts-controller-policies
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get, list, watch, create]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies/status]
    verbs: [update, patch]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountrestrictions]
    verbs: [list, watch, create, update, delete]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # To recheck the rights of authors.
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]

---
# Source: node-mounts/templates/snapshots.yaml
# Not a Role: the controller also frees the snapshots of a deleted namespace, which has no Roles. It watches only the
# served namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: datalayer-node-mounts-snapshots-objects
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
rules:
  # Admission requires manage to delete other authors' objects when they expire.
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots, mountexports]
    verbs: [get, list, watch, delete, manage]
  # For its finalizer.
  - apiGroups: [mounts.datalayer.io]
    resources: [workspaces]
    verbs: [get, list, watch, patch, manage]
  # Their UIDs distinguish this cluster's directories from others on the claim.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [mountsnapshots.mounts.datalayer.io, workspaces.mounts.datalayer.io]
    verbs: [get]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots/status, workspaces/status, mountexports/status]
    verbs: [update]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    verbs: [get]
  # A workspace may be taken over from a Node that is deleted or out of service.
  - apiGroups: [""]
    resources: [namespaces, nodes]
    verbs: [get]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]

---
# Source: node-mounts/templates/policy-roles.yaml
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
  name: datalayer-node-mounts-default-policy
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "datalayer-node-mounts-default-policy"
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: system:masters
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: kubeadm:cluster-admins

---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: datalayer-node-mounts-policy-readers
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
  name: datalayer-node-mounts-policy-readers
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: "system:authenticated"

---
# Source: node-mounts/templates/policy-roles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: datalayer-node-mounts-controller-policies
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
  name: datalayer-node-mounts-controller-policies
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: datalayer-node-mounts-snapshots-objects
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
  name: datalayer-node-mounts-snapshots-objects
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-snapshots"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller
  namespace: datalayer-runtimes
rules:
  # update revokes the mounts of a Pod that its tenant has made impossible to patch. Admission confines both verbs alike.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings]
    verbs: [get, list, watch]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings/status]
    verbs: [update]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountusages]
    verbs: [list, watch, create, update, delete]
  # To resolve a SandboxClaim of kubernetes-sigs/agent-sandbox to its Pod.
  - apiGroups: [agents.x-k8s.io]
    resources: [sandboxes]
    verbs: [get, list, watch]
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxclaims]
    verbs: [get, list, watch]

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller
  namespace: elsewhere
rules:
  # update revokes the mounts of a Pod that its tenant has made impossible to patch. Admission confines both verbs alike.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings]
    verbs: [get, list, watch]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountbindings/status]
    verbs: [update]
  - apiGroups: [mounts.datalayer.io]
    resources: [mountusages]
    verbs: [list, watch, create, update, delete]
  # To resolve a SandboxClaim of kubernetes-sigs/agent-sandbox to its Pod.
  - apiGroups: [agents.x-k8s.io]
    resources: [sandboxes]
    verbs: [get, list, watch]
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxclaims]
    verbs: [get, list, watch]

---
# Source: node-mounts/templates/controller.yaml
# Leases are used for leader election and by the freeze policy below.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: datalayer-node-mounts-controller-leader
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
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update, delete, deletecollection]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-events
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-events
  namespace: elsewhere
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-secrets
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, watch, create, update, delete]

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-secrets
  namespace: elsewhere
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, watch, create, update, delete]

---
# Source: node-mounts/templates/exports.yaml
# Only this port, which serves nothing without the token of a MountExport.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: datalayer-node-mounts-snapshots-exports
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
  - apiGroups: [""]
    resources: [services/proxy]
    resourceNames: ["https:datalayer-node-mounts-snapshots:exports"]
    verbs: [get]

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
  name: datalayer-node-mounts
  namespace: elsewhere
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
  namespace: elsewhere
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]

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
  namespace: elsewhere
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
  # To resolve a SandboxClaim of kubernetes-sigs/agent-sandbox to its Pod.
  - apiGroups: [agents.x-k8s.io]
    resources: [sandboxes]
    verbs: [get]
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxclaims]
    verbs: [get]

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots
  namespace: elsewhere
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
  # To resolve a SandboxClaim of kubernetes-sigs/agent-sandbox to its Pod.
  - apiGroups: [agents.x-k8s.io]
    resources: [sandboxes]
    verbs: [get]
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxclaims]
    verbs: [get]

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots-events
  namespace: datalayer-runtimes
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots-events
  namespace: elsewhere
rules:
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]

---
# Source: node-mounts/templates/snapshots.yaml
# It cannot take the Lease of the other controller, which would stop revocations.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: datalayer-node-mounts-snapshots-leader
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
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: ["datalayer-node-mounts-snapshots"]
    verbs: [get, update]
  # RBAC cannot limit create by name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-controller-snapshots
  namespace: datalayer-runtimes
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots, workspaces, mountexports]
    verbs: [list, watch]

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-controller-snapshots
  namespace: elsewhere
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountsnapshots, workspaces, mountexports]
    verbs: [list, watch]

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

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: datalayer-node-mounts-controller-leader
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
  name: datalayer-node-mounts-controller-leader
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-events
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-events"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-events
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-events"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-secrets
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-secrets"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/controller.yaml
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
  name: datalayer-node-mounts-controller-secrets
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-secrets"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/exports.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: datalayer-node-mounts-snapshots-exports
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
  name: datalayer-node-mounts-snapshots-exports
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: "system:authenticated"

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
  name: datalayer-node-mounts
  namespace: elsewhere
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
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-events"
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
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-credentials"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-snapshots"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-snapshots"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-snapshots"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-snapshots"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots-events
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-snapshots-events"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-snapshots"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-snapshots-events
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-snapshots-events"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-snapshots"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: datalayer-node-mounts-snapshots-leader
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
  name: datalayer-node-mounts-snapshots-leader
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-snapshots"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-controller-snapshots
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-snapshots"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
    namespace: "datalayer-system"

---
# Source: node-mounts/templates/snapshots.yaml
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
  name: datalayer-node-mounts-controller-snapshots
  namespace: elsewhere
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-controller-snapshots"
subjects:
  - kind: ServiceAccount
    name: "datalayer-node-mounts-controller"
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

---
# Source: node-mounts/templates/exports.yaml
# Clients reach it through the API server's proxy, for diffs and exports.
apiVersion: v1
kind: Service
metadata:
  name: "datalayer-node-mounts-snapshots"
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
  selector:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/component: snapshots
  ports:
    - name: exports
      port: 443
      targetPort: exports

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
            healthPort: 9808
            kubeletDir: /var/lib/kubelet
            logLevel: info
            maxMountsPerNode: 512
            maxMountsPerPod: 32
            root: /var/lib/datalayer/node-mount-gateway
          copyOnWrite:
            enabled: true
          credentials: true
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
              enabled: true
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
              enabled: false
            nfs:
              enabled: false
              servers: []
              timeout: 30s
            persistentVolumeClaim:
              enabled: false
            secret:
              enabled: true
          namespaces:
          - datalayer-runtimes
          - elsewhere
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
          supervisor: datalayer-system/app.kubernetes.io/component=supervisor,app.kubernetes.io/instance=nm,app.kubernetes.io/name=node-mounts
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
              memory: 640Mi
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
      terminationGracePeriodSeconds: 65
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
            - --grace=25s
            - --log-level=info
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
              cpu: 20m
              memory: 64Mi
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

---
# Source: node-mounts/templates/controller.yaml
# Writes the grants that MountBindings specify, and manages holders. Replicas elect a leader.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "datalayer-node-mounts-controller"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: controller
spec:
  minReadySeconds: 2
  replicas: 2
  # Without a surge, an upgrade needs no room, for which it might preempt a tenant.
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: controller
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9404"
        prometheus.io/path: /metrics
    spec:
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-cluster-critical
      tolerations:
      - key: CriticalAddonsOnly
        operator: Exists
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
        tolerationSeconds: 30
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
        tolerationSeconds: 30
      # Replicas share a node only if no other can run them.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: controller
        - topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: controller
      serviceAccountName: "datalayer-node-mounts-controller"
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: "ghcr.io/datalayer/node-mounts:0.1.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-controller]
          args:
            - --namespace=datalayer-runtimes,elsewhere
            - --annotation-prefix=runtime-pools.datalayer.io
            - --labels=hub.jupyter.org/username
            - --kinds=bucket,empty,home,secret,sharedFolder
            - --copy-secrets=true
            - --snapshots
            - --default-policy=true
            - --recheck-interval=2m
            - --namespace-objects=1000
            - --events=true
            - "--roles={\"taxi-reader\":{\"arn\":\"arn:aws:iam::111122223333:role/taxi-reader\",\"region\":\"eu-west-1\"}}"
            - --release-namespace=datalayer-system
            - --leader-elect
          env:
            - name: GOMEMLIMIT
              value: "201326592"
          ports:
            - name: metrics
              containerPort: 9404
            - name: health
              containerPort: 9405
          livenessProbe:
            httpGet:
              path: /healthz
              port: health
          readinessProbe:
            httpGet:
              path: /readyz
              port: health
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 64Mi

---
# Source: node-mounts/templates/snapshots.yaml
# Keeps MountSnapshots and Workspaces. It is separate from the controller of MountBindings, so that a hung claim never
# delays a revocation. Replicas elect a leader.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "datalayer-node-mounts-snapshots"
  namespace: "datalayer-system"
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: snapshots
spec:
  minReadySeconds: 2
  replicas: 2
  # Without a surge, an upgrade needs no room, for which it might preempt a tenant.
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: node-mounts
      app.kubernetes.io/instance: "nm"
      app.kubernetes.io/component: snapshots
  template:
    metadata:
      labels:
        app.kubernetes.io/name: node-mounts
        app.kubernetes.io/instance: "nm"
        app.kubernetes.io/component: snapshots
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9404"
        prometheus.io/path: /metrics
    spec:
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-cluster-critical
      tolerations:
      - key: CriticalAddonsOnly
        operator: Exists
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
        tolerationSeconds: 30
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
        tolerationSeconds: 30
      # Replicas share a node only if no other can run them.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: snapshots
        - topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: node-mounts
              app.kubernetes.io/instance: "nm"
              app.kubernetes.io/component: snapshots
      serviceAccountName: "datalayer-node-mounts-snapshots"
      automountServiceAccountToken: true
      enableServiceLinks: false
      # The agents write into its directories, which have the mode 0700. An NFS server must see both as the same
      # user, whether or not it squashes root.
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: "ghcr.io/datalayer/node-mounts:0.1.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          command: [/usr/local/bin/node-mounts-controller]
          args:
            - snapshots
            - --namespace=datalayer-runtimes,elsewhere
            - --annotation-prefix=runtime-pools.datalayer.io
            - --root=/snapshots
            - --namespace-stored=512Gi
            - --events=true
            - --exports-service=datalayer-system/datalayer-node-mounts-snapshots
            - --release-namespace=datalayer-system
            - --leader-elect
            - --lease=datalayer-node-mounts-snapshots
          env:
            - name: GOMEMLIMIT
              value: "201326592"
          ports:
            - name: metrics
              containerPort: 9404
            - name: health
              containerPort: 9405
            # Managed control planes often reach only this port and 443.
            - name: exports
              containerPort: 10250
          livenessProbe:
            httpGet:
              path: /healthz
              port: health
          readinessProbe:
            httpGet:
              path: /readyz
              port: health
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 64Mi
          volumeMounts:
            - name: shared
              mountPath: /snapshots
              subPath: .node-mounts/snapshots
      volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: "shared-fs"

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
          values: ["datalayer-runtimes","elsewhere"]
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
# Source: node-mounts/templates/admission-authors.yaml
# Decides who may use a MountPolicy, and in whose name. The controller decides what the policy allows.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-authors
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: authors-policy
  # For `node-mounts verify`: the accounts that may use the default MountPolicy.
  annotations:
    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\"]"
    mounts.datalayer.io/trusted-groups: "[\"system:masters\",\"kubeadm:cluster-admins\"]"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  variables:
    - name: requester
      expression: request.userInfo.username
    - name: creates
      expression: request.operation == "CREATE"
    - name: spec
      expression: dyn(object).spec
    - name: oldSpec
      expression: dyn(oldObject).spec
    - name: writesSpec
      expression: variables.creates || (request.operation == "UPDATE" && variables.spec != variables.oldSpec)
    - name: policy
      expression: variables.spec.?policy.orValue("default")
    - name: oldPolicy
      expression: variables.oldSpec.?policy.orValue("default")
    # A Workspace, and a snapshot of one, name no Pod. The controller checks whose they are.
    - name: namesPods
      expression: has(variables.spec.pods) || has(variables.spec.pod)
    # Empty unless the object is pinned to one Pod.
    - name: pod
      expression: >-
        request.resource.resource == "mountbindings"
        ? (has(variables.spec.pods.uid) ? variables.spec.pods.?name.orValue("") : "")
        : (has(variables.spec.pod.uid) ? variables.spec.pod.?name.orValue("") : "")
    # Without a namespace, so that only a ClusterRoleBinding counts: all verbs in one namespace would otherwise give
    # every user's home folder. It must match policy.Right.
    - name: mayDelegate
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.policy).check("delegate").allowed()
    - name: mayDelegateOld
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").name(variables.oldPolicy).check("delegate").allowed()
    - name: mayUse
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").namespace(variables.policy == "default" ? "" : request.namespace).name(variables.policy).check("use").allowed()
    - name: mayExec
      expression: >-
        authorizer.group("").resource("pods").subresource("exec").namespace(request.namespace).name(variables.pod).check("create").allowed()
    # A deletecollection request is evaluated for each object, and has no name.
    - name: mayManage
      expression: >-
        authorizer.group("mounts.datalayer.io").resource(request.resource.resource).namespace(request.namespace).name(oldObject.metadata.name).check("manage").allowed()
    # The garbage collector and the namespace controller, with or without --use-service-account-credentials.
    - name: isKubernetes
      expression: >-
        variables.requester in ["system:serviceaccount:kube-system:generic-garbage-collector",
        "system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]
  validations:
    - expression: >-
        variables.creates || variables.isKubernetes || !has(variables.oldSpec.author) ||
        variables.oldSpec.author.name == variables.requester || variables.mayManage
      reason: Forbidden
      messageExpression: >-
        oldObject.metadata.name + " belongs to another user: only its author, or an administrator with the verb manage on " + request.resource.resource + ", may change or delete it"
    - expression: >-
        variables.creates || variables.isKubernetes || has(variables.oldSpec.author) || variables.mayDelegateOld || variables.mayManage
      reason: Forbidden
      messageExpression: >-
        oldObject.metadata.name + " belongs to a service: to change or delete it, you need the verb delegate on the MountPolicy " + variables.oldPolicy + " from a ClusterRoleBinding, or manage on " + request.resource.resource
    # A finalizer would block a deletion.
    - expression: >-
        request.operation == "DELETE" || variables.isKubernetes ||
        object.metadata.?finalizers.orValue([]) == (variables.creates ? [] : oldObject.metadata.?finalizers.orValue([])) ||
        (variables.creates ? variables.mayDelegate : variables.mayManage || variables.mayDelegateOld)
      reason: Forbidden
      message: "only a service or an administrator may change the finalizers of this object: leave them as they are"
    - expression: "!variables.writesSpec || variables.mayDelegate || variables.mayUse"
      reason: Forbidden
      messageExpression: >-
        variables.requester + " may not use the MountPolicy " + variables.policy + " in the namespace " + request.namespace + ": name one that `node-mounts can-i` lists, or ask an administrator for the verb use or delegate on it. A RoleBinding gives neither delegate nor the policy default: those need a ClusterRoleBinding"
    - expression: "!variables.writesSpec || variables.mayDelegate || has(variables.spec.author)"
      reason: Forbidden
      messageExpression: >-
        "spec.author is required without the verb delegate on the MountPolicy " + variables.policy + " from a ClusterRoleBinding: set spec.author.name to " + variables.requester + " and spec.author.groups to your groups, or use `node-mounts grant`"
    # An administrator's change keeps the author, whose rights the controller still rechecks.
    - expression: >-
        !variables.writesSpec || !has(variables.spec.author) ||
        (variables.spec.author.name == variables.requester &&
        variables.spec.author.?groups.orValue([]).all(g, g in request.userInfo.?groups.orValue([]))) ||
        (!variables.creates && variables.spec.?author == variables.oldSpec.?author && variables.mayManage && variables.mayDelegate)
      reason: Forbidden
      messageExpression: >-
        "spec.author must have the name " + variables.requester + " and only groups that `kubectl auth whoami` shows"
    - expression: "!variables.writesSpec || !variables.namesPods || variables.mayDelegate || (variables.pod != '' && variables.mayExec)"
      reason: Forbidden
      messageExpression: >-
        variables.requester + " may only name one Pod, with its UID, that they may exec into: name your own Pod, or ask an administrator for create on its pods/exec"

---
# Source: node-mounts/templates/admission-authors.yaml
# RBAC cannot limit which Secrets the ClusterRole node-mounts-user creates, wherever it is bound.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-bridge-secrets
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: bridge-secrets-policy
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [secrets]
  matchConditions:
    # Only that role has the verb create-for-bridge. An account that may update every Secret has its rights
    # from another role.
    - name: has-only-the-rights-of-node-mounts-user
      expression: >-
        authorizer.group("").resource("secrets").namespace(request.namespace).check("create-for-bridge").allowed() &&
        !authorizer.group("").resource("secrets").namespace(request.namespace).check("update").allowed()
  variables:
    - name: owners
      expression: object.metadata.?ownerReferences.orValue([])
  validations:
    # Labels and annotations instruct controllers, ours and others, to copy or fill a Secret.
    - expression: >-
        object.metadata.name.startsWith("bridge-") && object.type == "Opaque" &&
        object.?data.orValue({}).all(key, key in ["mount-token", "relay-url"]) &&
        object.metadata.?labels.orValue({}) == {"mounts.datalayer.io/bridge": "true"} && !has(object.metadata.finalizers) &&
        object.metadata.?annotations.orValue({}) == {"mounts.datalayer.io/author": request.userInfo.username}
      reason: Forbidden
      message: "the role node-mounts-user may only create the Secret of a bridge (named bridge-*, Opaque, with the keys mount-token and relay-url, only the label mounts.datalayer.io/bridge=true, only the annotation mounts.datalayer.io/author with your name, and no finalizers): for other Secrets, you also need the verb update on secrets"
    - expression: size(bytes("%s".format([dyn(object)]))) <= 16384
      reason: Forbidden
      message: "the Secret of a bridge is too large: it may have about 16 KiB"
    # The controller copies only those bridge Secrets that have no owner.
    - expression: >-
        variables.owners.size() == 1 && variables.owners[0].apiVersion == "v1" && variables.owners[0].kind == "Pod" &&
        authorizer.group("").resource("pods").subresource("exec").namespace(request.namespace).name(variables.owners[0].name).check("create").allowed()
      reason: Forbidden
      message: "the Secret of a bridge must be owned by one Pod that you may exec into: use `node-mounts share --pod` with your own Pod"

---
# Source: node-mounts/templates/admission-controllers.yaml
# Confines the controller's rights to write Secrets and to create MountPolicies.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-controller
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
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [mountpolicies]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [secrets]
  matchConditions:
    - name: comes-from-the-controller
      expression: "request.userInfo.username == \"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\""
  variables:
    - name: new
      expression: dyn(object).metadata
    - name: old
      expression: 'request.operation == "CREATE" ? dyn({}) : dyn(oldObject).metadata'
  validations:
    # No content allows more than the built-in one.
    - expression: request.kind.kind == "Secret" || request.name == "default"
      reason: Forbidden
      message: "the controller of node-mounts may create only the MountPolicy default: this request needs another account"
    # A type, a label or an annotation instructs other controllers to fill or copy a Secret. Those that a tenant has
    # added must block neither a refresh nor a deletion. It also deletes the unused Secrets of authors' bridges.
    - expression: >-
        request.kind.kind != "Secret" ||
        (request.operation == "DELETE" && variables.old.?labels[?"mounts.datalayer.io/bridge"].hasValue()) ||
        (request.name.matches("^(copy|session)-[0-9a-f-]{36}-") &&
        (request.operation == "DELETE" || (dyn(object).type == "Opaque" &&
        has(variables.new.ownerReferences) && variables.new.ownerReferences.all(o, o.kind == "Pod") &&
        ["labels", "annotations", "finalizers"].all(f, !(f in variables.new) || (f in variables.old && variables.new[f] == variables.old[f])))))
      reason: Forbidden
      message: "the controller of node-mounts may write only its own Secrets (copy-UID-* and session-UID-*, Opaque, owned by a Pod, and without labels, annotations and finalizers): if a webhook adds to them, exempt the controller"

---
# Source: node-mounts/templates/admission-controllers.yaml
# With other Leases, the snapshot controller could freeze Pods, or keep the controller from being elected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-snapshots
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
      - apiGroups: [coordination.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [leases]
  matchConditions:
    - name: comes-from-the-snapshot-controller
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-snapshots"
  validations:
    - expression: object.metadata.name == "datalayer-node-mounts-snapshots" && !object.metadata.?labels[?"mounts.datalayer.io/frozen-pod"].hasValue()
      reason: Forbidden
      message: "the snapshot controller of node-mounts may write only the Lease of its own election: this request needs another account"

---
# Source: node-mounts/templates/admission-controllers.yaml
# With an owner reference, the snapshot controller could have the garbage collector delete any Workspace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-workspaces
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
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [UPDATE]
        resources: [workspaces]
  matchConditions:
    - name: comes-from-the-snapshot-controller
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-snapshots"
  validations:
    - expression: >-
        dyn(object).spec == dyn(oldObject).spec && object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?labels == oldObject.metadata.?labels && object.metadata.?annotations == oldObject.metadata.?annotations &&
        object.metadata.?finalizers.orValue([]).filter(f, f != "mounts.datalayer.io/in-use") ==
        oldObject.metadata.?finalizers.orValue([]).filter(f, f != "mounts.datalayer.io/in-use")
      reason: Forbidden
      message: "the snapshot controller of node-mounts may change only its own finalizer of a Workspace: this request needs another account"

---
# Source: node-mounts/templates/admission-grants.yaml
# Restricts who may write the grant, the status, the annotations of discards, forks, charges, snapshots and holders,
# and the label.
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
    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:datalayer-system:datalayer-node-mounts-controller\"]"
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
        request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts", "system:serviceaccount:datalayer-system:datalayer-node-mounts-snapshots"] ||
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
        ((object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) &&
        object.metadata.?labels.orValue({}).size() + object.metadata.?annotations.orValue({}).size() > 256) ||
        (request.operation == "CREATE"
        ? object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
        (request.kind.kind == "Binding" && object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
        : object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-discards"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] ||
        object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"] != oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"])
  variables:
    - name: isAgent
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts"
    - name: isSnapshotter
      expression: request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-snapshots"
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
        !variables.isAgent && !variables.isRuntime && (request.userInfo.username in ["system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"] ||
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
    # The annotations that the agent, the snapshot controller, or else the controller may change.
    - name: ownKeys
      expression: >-
        variables.isAgent ? ["runtime-pools.datalayer.io/node-mount-gateway-ready", "runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] : variables.isSnapshotter ? ["runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] :
        ["runtime-pools.datalayer.io/node-mount-gateway-mounts", "runtime-pools.datalayer.io/node-mount-gateway-ready", "runtime-pools.datalayer.io/node-mount-gateway-discards", "runtime-pools.datalayer.io/node-mount-gateway-forks", "runtime-pools.datalayer.io/node-mount-gateway-charges", "runtime-pools.datalayer.io/node-mount-gateway-holder-problems", "contents.datalayer.io/attachments"]
    # Admission cannot tell what a mutating webhook has added to a request, and no webhook may block a revocation.
    - name: revokes
      expression: >-
        (request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") &&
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
        variables.isAgent || variables.isSnapshotter || variables.isWriter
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
        variables.isWriter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-forks: it decides which snapshots the Pod may fork. Leave it to the controller."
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
        variables.isSnapshotter || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] ||
        (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"].hasValue())
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests: only the snapshot controller requests snapshots. Omit the annotation, and create a MountSnapshot."
    - expression: >-
        variables.isAgent || variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-snapshot-status: only the agent of the Pod's node reports on snapshots. Omit the annotation, or leave it unchanged."
    - expression: >-
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
        variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == variables.oldAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
        (variables.isWriter && !variables.newAnnotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue())
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-holder-problems: only the controller reports on holders. Omit the annotation, or leave it unchanged."
    - expression: >-
        !variables.isSnapshotter || (variables.patchesPod && variables.changesOnlyOwnKeys)
      reason: Forbidden
      message: "the snapshot controller of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests of an existing Pod and nothing else: this request needs another account"
    # The policy holder-spec confines the Pods that it creates.
    - expression: >-
        !(request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller") || (variables.creates ? request.kind.kind == "Pod" : variables.patchesPod && variables.changesOnlyOwnKeys)
      reason: Forbidden
      message: "the controller of node-mounts may change only its own annotations of a Pod: this request needs another account, and a webhook must not add to the controller's"
    - expression: >-
        !variables.isAgent || variables.patchesPod
      reason: Forbidden
      message: "an agent of node-mounts may only patch existing Pods: this request needs another account"
    - expression: >-
        !variables.isAgent || variables.creates || variables.changesOnlyOwnKeys
      reason: Forbidden
      message: "an agent of node-mounts may change runtime-pools.datalayer.io/node-mount-gateway-ready, runtime-pools.datalayer.io/node-mount-gateway-snapshot-status and nothing else: this request needs another account"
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
          values: ["datalayer-runtimes","elsewhere"]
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
          values: ["datalayer-runtimes","elsewhere"]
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
        !variables.createsHolder || request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"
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
          values: ["datalayer-runtimes","elsewhere"]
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
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" || variables.isSystem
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
# Source: node-mounts/templates/admission-labels.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-labels
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
    app.kubernetes.io/component: labels-policy
  # For `node-mounts verify`.
  annotations:
    mounts.datalayer.io/trusted-users: "[\"system:serviceaccount:hub:hub\"]"
    mounts.datalayer.io/trusted-groups: "[]"
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/status, pods/ephemeralcontainers, pods/resize, pods/binding, bindings]
  matchConditions:
    # The controller ignores other Pods, such as those of a second hub. A Binding's labels are copied to its Pod.
    - name: has-the-gateway-label-or-is-a-binding
      expression: >-
        request.kind.kind == "Binding" || object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() ||
        (request.operation == "UPDATE" && oldObject.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
  variables:
    - name: new
      expression: object.metadata.?labels.orValue({})
    - name: old
      expression: 'request.operation == "CREATE" ? {} : oldObject.metadata.?labels.orValue({})'
    # Whether the request creates the Pod, or this policy has seen its labels before.
    - name: guarded
      expression: 'request.operation == "CREATE" ? request.kind.kind == "Pod" : "runtime-pools.datalayer.io/node-mount-gateway" in variables.old'
  validations:
    - expression: >-
        !("hub.jupyter.org/username" in variables.new) || "hub.jupyter.org/username" in variables.old || request.userInfo.username in ["system:serviceaccount:hub:hub"]
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " may not set the label hub.jupyter.org/username: it selects whose folders a Pod gets. Add the account to the chart's controller.labels, or omit the label."
    - expression: >-
        !("hub.jupyter.org/username" in variables.old) || variables.new[?"hub.jupyter.org/username"] == variables.old[?"hub.jupyter.org/username"]
      reason: Forbidden
      message: "the label hub.jupyter.org/username can be neither changed nor removed: the Pod's processes would have access to the folders of two users. Create another Pod."
    - expression: >-
        !("hub.jupyter.org/username" in variables.new) || variables.guarded
      reason: Forbidden
      message: "the label hub.jupyter.org/username can be set only on a Pod that already has the gateway label, or is created with it."

---
# Source: node-mounts/templates/admission-labels.yaml
# agent-sandbox copies labels from these objects onto Pods with its own service account, which the
# policy above has to trust.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-sandbox-labels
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
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [extensions.agents.x-k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [sandboxclaims, sandboxtemplates]
      - apiGroups: [agents.x-k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [sandboxes]
  # No variables: a variable that holds an optional makes every validation pass.
  validations:
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"].hasValue() || request.userInfo.username in ["system:serviceaccount:hub:hub"] ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"])
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.additionalPodMetadata.labels would be copied onto a Pod, and selects whose folders it gets: add the account to the chart's controller.labels, or omit the label"
    # A template only affects Pods that are created later.
    - expression: >-
        request.operation == "CREATE" || request.resource.resource == "sandboxtemplates" ||
        !dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"].hasValue() || dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"hub.jupyter.org/username"]
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.additionalPodMetadata.labels can be neither changed nor removed: the sandbox would have access to the folders of two users. Create another sandbox"
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"].hasValue() || request.userInfo.username in ["system:serviceaccount:hub:hub"] ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"])
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.podTemplate.metadata.labels would be copied onto a Pod, and selects whose folders it gets: add the account to the chart's controller.labels, or omit the label"
    # A template only affects Pods that are created later.
    - expression: >-
        request.operation == "CREATE" || request.resource.resource == "sandboxtemplates" ||
        !dyn(oldObject).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"].hasValue() || dyn(oldObject).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"] == dyn(object).?spec.?podTemplate.?metadata.?labels[?"hub.jupyter.org/username"]
      reason: Forbidden
      message: "hub.jupyter.org/username of spec.podTemplate.metadata.labels can be neither changed nor removed: the sandbox would have access to the folders of two users. Create another sandbox"

---
# Source: node-mounts/templates/admission-limits.yaml
# The controllers cache every object. Like the policy for authors, this one covers all namespaces.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-sizes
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
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  variables:
    - name: spec
      expression: dyn(object).spec
    - name: byAuthor
      expression: variables.spec.?author.?name.orValue("") == request.userInfo.username
    - name: limit
      expression: "variables.byAuthor ? 8 : 128"
    # Formatting measures every field, present and future. An author's groups depend on their identity provider.
    - name: groupBytes
      expression: size(bytes("%s".format([variables.spec.?author.?groups.orValue([])])))
    - name: metadataBytes
      expression: size(bytes("%s".format([dyn(object).metadata])))
  validations:
    - expression: >-
        (oldObject != null && variables.spec == dyn(oldObject).spec) ||
        size(bytes("%s".format([variables.spec]))) - variables.groupBytes <= variables.limit * 1024
      reason: Forbidden
      messageExpression: >-
        "the spec is too large: it may have about " + string(variables.limit) + " KiB, so divide the mounts among several objects"
    - expression: >-
        !variables.byAuthor || (oldObject != null && variables.spec.author == dyn(oldObject).spec.?author.orValue(null)) ||
        size(variables.spec.author.?groups.orValue([])) <= size(request.userInfo.?groups.orValue([]))
      reason: Forbidden
      message: "spec.author.groups is too large: list only groups that `kubectl auth whoami` shows, and each once"
    # kubectl apply repeats the spec in an annotation, and the managed fields repeat its keys.
    - expression: >-
        variables.metadataBytes <= variables.limit * 4096 + 2 * variables.groupBytes ||
        (oldObject != null && variables.metadataBytes <= size(bytes("%s".format([dyn(oldObject).metadata]))))
      reason: Forbidden
      messageExpression: >-
        "the metadata is too large: labels, annotations, owners and managed fields may have about " + string(variables.limit * 4) + " KiB together"
    # At a depth of 1,000, Python cannot decode an object, nor any list that has it. Those of our kinds have six levels.
    - expression: >-
        dyn(object).metadata.?managedFields.orValue([]).all(m,
        !has(m.fieldsV1) || m.fieldsV1.all(k8, m.fieldsV1[k8].all(k7, m.fieldsV1[k8][k7].all(k6, m.fieldsV1[k8][k7][k6].all(k5, m.fieldsV1[k8][k7][k6][k5].all(k4, m.fieldsV1[k8][k7][k6][k5][k4].all(k3, m.fieldsV1[k8][k7][k6][k5][k4][k3].all(k2, m.fieldsV1[k8][k7][k6][k5][k4][k3][k2].all(k1, size(m.fieldsV1[k8][k7][k6][k5][k4][k3][k2][k1]) == 0)))))))))
      reason: Forbidden
      message: "metadata.managedFields is nested too deeply: leave it to the API server"

---
# Source: node-mounts/templates/admission-limits.yaml
# The controller counts the objects of each namespace, and writes a MountRestriction while a limit is reached there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  # With Fail, every request would fail until the API server has discovered the CRD, which takes up to 30 seconds.
  failurePolicy: Ignore
  paramKind:
    apiVersion: mounts.datalayer.io/v1alpha1
    kind: MountRestriction
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [mountbindings, mountsnapshots, workspaces, mountexports]
  matchConditions:
    - name: is-in-the-restricted-namespace
      expression: params.metadata.name == request.namespace
  variables:
    - name: spec
      expression: dyn(object).spec
    - name: policy
      expression: variables.spec.?policy.orValue("default")
    - name: isAuthor
      expression: has(variables.spec.author)
    - name: user
      expression: 'variables.isAuthor ? variables.spec.author.name : variables.spec.?user.orValue("")'
    - name: counted
      expression: params.?users.orValue([]).filter(u, u.author == variables.isAuthor && u.name == variables.user)
    # "*" is the last.
    - name: limits
      expression: params.?objectLimits.orValue([]).filter(l, l.policy == variables.policy || (l.policy == "*" && variables.isAuthor))
  validations:
    - expression: "!variables.isAuthor || !has(params.allAuthors)"
      reason: Forbidden
      messageExpression: string(params.allAuthors)
    - expression: size(variables.counted) == 0 || size(variables.limits) == 0 || variables.counted[0].objects < variables.limits[0].objects
      reason: Forbidden
      messageExpression: >-
        string(variables.user) + " uses " + string(variables.counted[0].objects) + " of the " + string(variables.limits[0].objects) + " that limits.objects of the MountPolicy " + variables.policy + " allows in this namespace: delete MountBindings, MountSnapshots or Workspaces"

---
# Source: node-mounts/templates/admission-limits.yaml
# The same for the Secrets of bridges. The policy datalayer-node-mounts-bridge-secrets requires their label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-secret-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  failurePolicy: Ignore
  paramKind:
    apiVersion: mounts.datalayer.io/v1alpha1
    kind: MountRestriction
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    objectSelector:
      matchExpressions:
        - {key: mounts.datalayer.io/bridge, operator: Exists}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [secrets]
  matchConditions:
    - name: is-in-the-restricted-namespace
      expression: params.metadata.name == request.namespace
  variables:
    - name: counted
      expression: params.?users.orValue([]).filter(u, u.author && u.name == request.userInfo.username)
  validations:
    - expression: "!has(params.allAuthors)"
      reason: Forbidden
      messageExpression: string(params.allAuthors)
    - expression: size(variables.counted) == 0 || variables.counted[0].bridgeSecrets < 32
      reason: Forbidden
      messageExpression: >-
        request.userInfo.username + " has " + string(variables.counted[0].bridgeSecrets) + " Secrets of bridges in this namespace, and may have 32: end other shares; an unused Secret is deleted when it is five minutes old"

---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-usages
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
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [mountusages]
  validations:
    - expression: >-
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
        request.userInfo.username in ["system:serviceaccount:kube-system:namespace-controller", "system:kube-controller-manager"]
      reason: Forbidden
      message: "only the controller of node-mounts writes a MountUsage: change the limits of the MountPolicy instead"

---
# Source: node-mounts/templates/admission-limits.yaml
# All verbs in a namespace include these. A status has what its object is charged, and the controllers cache it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-statuses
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
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      - apiGroups: [mounts.datalayer.io]
        apiVersions: ["*"]
        operations: [UPDATE]
        resources: [mountbindings/status, mountsnapshots/status, workspaces/status, mountexports/status]
  validations:
    # The last two rights are cluster-wide. The controllers of another release have them, and so does an administrator
    # who restores a backup.
    - expression: >-
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-snapshots" ||
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").subresource("status").check("update").allowed() ||
        authorizer.group("mounts.datalayer.io").resource("workspaces").subresource("status").check("update").allowed()
      reason: Forbidden
      message: "only the controllers of node-mounts write the status of this object: change its spec instead"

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
          values: ["datalayer-runtimes","elsewhere"]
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
        "system:serviceaccount:" + request.namespace + ":" + variables.account in ["system:serviceaccount:datalayer-system:datalayer-node-mounts-controller","system:serviceaccount:hub:hub"] ||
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
          values: ["datalayer-runtimes","elsewhere"]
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
          values: ["datalayer-runtimes","elsewhere"]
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
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-status of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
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
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-forks of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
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
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-status of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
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
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-forks"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-forks of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-charges"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-charges of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared volume: remove it, and use an account that may write grants to grant to the Pod"

---
# Source: node-mounts/templates/controller.yaml
# Constant writes to a Pod can starve the controller's revocation. It then creates a Lease that names the Pod, and
# this policy denies all other writers until the revocation is stored.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: datalayer-node-mounts-freeze
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  # With Fail, every write would fail until the API server has listed the Leases.
  failurePolicy: Ignore
  paramKind:
    apiVersion: coordination.k8s.io/v1
    kind: Lease
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: ["datalayer-runtimes","elsewhere"]
    resourceRules:
      # Each deletion or eviction can shorten the grace period by a second, which is a write too.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [pods, pods/*]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods/eviction]
  validations:
    - expression: >-
        request.userInfo.username == "system:serviceaccount:datalayer-system:datalayer-node-mounts-controller" ||
        params.spec.holderIdentity != request.namespace + "/" + (oldObject == null ? request.name : oldObject.metadata.name)
      reason: Forbidden
      message: "node-mounts is revoking a mount of this Pod, which other writes were delaying: retry in a few seconds"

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
# Source: node-mounts/templates/admission-authors.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-authors
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-authors
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-authors.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-bridge-secrets
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-bridge-secrets
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-controllers.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-controller
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-controller
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-controllers.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-snapshots
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-snapshots
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-controllers.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-workspaces
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-workspaces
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
# Source: node-mounts/templates/admission-labels.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-labels
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-labels
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-labels.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-sandbox-labels
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-sandbox-labels
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-sizes
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-sizes
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-counts
  validationActions: ["Deny"]
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow

---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-secret-counts
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-secret-counts
  validationActions: ["Deny"]
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow

---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-usages
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-usages
  validationActions: ["Deny"]

---
# Source: node-mounts/templates/admission-limits.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-statuses
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-statuses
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
# Source: node-mounts/templates/controller.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: datalayer-node-mounts-freeze
  labels:
    app.kubernetes.io/name: node-mounts
    app.kubernetes.io/instance: "nm"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: node-mounts
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: node-mounts-0.1.0
    mounts.datalayer.io/release-namespace: "datalayer-system"
spec:
  policyName: datalayer-node-mounts-freeze
  validationActions: ["Deny"]
  paramRef:
    namespace: "datalayer-system"
    selector:
      matchLabels:
        mounts.datalayer.io/frozen-pod: "true"
    parameterNotFoundAction: Allow

---
# NOTES.txt
# Agents of node-mounts 0.1.0 serve the Pods of datalayer-runtimes, elsewhere from the claim shared-fs.
# 
# Grants may be written by cluster admins, system:serviceaccount:datalayer-system:datalayer-node-mounts-controller. Add accounts to admission.grants.writers.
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
