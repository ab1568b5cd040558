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
  name: podmounts.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: PodMounts
    listKind: PodMountsList
    plural: podmounts
    shortNames:
    - pm
    singular: podmounts
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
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
          PodMounts mounts directories into running Pods. The mounts are removed when the object is
          deleted.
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
            description: PodMountsSpec defines what to mount, and into which Pods.
            properties:
              attachments:
                description: |-
                  Sources that users attached in the Contents service. A Pod counts as ready without an
                  attachment that cannot be mounted.
                items:
                  description: |-
                    Attachment describes a source of the Contents service and how it is delivered to the Pod. With
                    the delivery "mount", a home folder (kind "files"), a bucket ("cloud-storage") or a
                    PersistentVolumeClaim ("volume") is mounted. With "local-bridge", a folder of a user's computer is
                    mounted. Other attachments are only listed in an annotation of the Pod.
                  properties:
                    bridge:
                      description: The uid of the bridge to a user's computer. Its
                        token comes from the Secret "bridge-UID".
                      maxLength: 246
                      type: string
                    delivery:
                      description: How the source is delivered to the Pod.
                      enum:
                      - mount
                      - local-bridge
                      - materialize
                      - client
                      - environment
                      type: string
                    kind:
                      description: The type of the source.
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
                      description: '"rw" (read-write, the default) or "ro" (read-only).'
                      enum:
                      - ro
                      - rw
                      type: string
                    role:
                      description: The role used to access a bucket, as in mounts.
                      maxLength: 63
                      type: string
                    source:
                      description: The home folder's path on the shared claim, the
                        bucket and prefix, or a volume's CLAIM or CLAIM/path.
                      maxLength: 4096
                      type: string
                    target:
                      description: The path in the Pod, as in mounts.
                      maxLength: 383
                      minLength: 1
                      type: string
                    uid:
                      description: The attachment's uid in the Contents service.
                      maxLength: 253
                      minLength: 1
                      type: string
                  required:
                  - delivery
                  - kind
                  - uid
                  type: object
                  x-kubernetes-validations:
                  - message: an attachment that is mounted needs a target
                    rule: has(self.target) || !(self.delivery == 'local-bridge' ||
                      self.delivery == 'mount' && self.kind in ['files', 'cloud-storage',
                      'volume'])
                  - fieldPath: .source
                    message: 'the source looks like a template, but only $(user),
                      $(namespace) and $(metadata.labels[''KEY'']) are expanded: use
                      one of those'
                    rule: '!has(self.source) || self.delivery != ''mount'' || !(self.kind
                      in [''files'', ''cloud-storage'', ''volume'']) || !self.source.matches(''[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_.
                      -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels'')'
                maxItems: 32
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - uid
                x-kubernetes-list-type: map
              author:
                description: |-
                  The requester, as `kubectl auth whoami` shows it. It is required without the verb "delegate". Only the author
                  or an administrator may then change or delete the object.
                properties:
                  groups:
                    description: The user's groups. Those that grant the rights suffice.
                    items:
                      maxLength: 512
                      type: string
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: atomic
                  name:
                    description: The user name.
                    maxLength: 255
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              mounts:
                description: The directories to mount. Targets must be unique.
                items:
                  description: Mount is one directory to mount.
                  properties:
                    allowExec:
                      description: Whether files in the mount may be executed. Defaults
                        to true.
                      type: boolean
                    branch:
                      description: |-
                        The branch that a "cow" mount of the kind "git" starts on. It points to revision, and so does its upstream
                        origin/BRANCH. Without it, HEAD is detached.
                      maxLength: 250
                      minLength: 1
                      type: string
                    depth:
                      description: |-
                        Limits the history of a "cow" mount of the kind "git" to this many commits, as in git clone. Defaults to
                        the whole history of revision.
                      format: int32
                      minimum: 1
                      type: integer
                    kind:
                      default: files
                      description: |-
                        The type of the source: "files" (a home folder, created on first use), "shared-folder" (a
                        dataset), "nfs", "git", "cloud-storage", "local-bridge", "secret" (the keys of a Secret, as files),
                        "empty" (a scratch directory of limited size), "volume" (a PersistentVolumeClaim of this namespace) or
                        "image" (the files of an OCI image).
                      enum:
                      - files
                      - shared-folder
                      - nfs
                      - git
                      - cloud-storage
                      - local-bridge
                      - secret
                      - empty
                      - volume
                      - image
                      type: string
                    mode:
                      description: |-
                        "rw" (read-write), "ro" (read-only) or "cow" (copy-on-write: each Pod gets a private, writable view
                        of a git, image, shared-folder or empty source, whose changes are discarded when the mount is removed).
                        Defaults to "ro" for shared-folder, git, image and secret, to "cow" for empty, and to "rw" for other kinds.
                      enum:
                      - ro
                      - rw
                      - cow
                      type: string
                    onlyWithHome:
                      description: |-
                        If true, mount only in Pods that also get another home folder (kind "files"). Use it to add a
                        user's own home folder to the sandboxes that mount a team's.
                      type: boolean
                    owner:
                      description: |-
                        The "uid:gid" of a new home folder, or of the files of a bucket, a bridge or a "cow" mount. Defaults
                        to the Pod's runAsUser and runAsGroup, else its fsGroup, else the chart's pods.owner. An
                        existing home folder keeps its owner.
                      maxLength: 21
                      pattern: ^[0-9]{1,10}:[0-9]{1,10}$
                      type: string
                    revision:
                      description: 'The commit to mount, for the kind "git": 40 hexadecimal
                        digits.'
                      maxLength: 128
                      type: string
                    role:
                      description: |-
                        The role used to access a bucket, by its name in the chart's controller.roles. Cannot be
                        combined with secret.
                      maxLength: 63
                      minLength: 1
                      type: string
                    secret:
                      description: |-
                        The name of a Secret with credentials. It must have the label
                        mounts.datalayer.io/mountable=true, or be owned by the Pod. Labels are expanded as in source.
                        If it is unset for a "local-bridge", the token comes from the Secret "bridge-SOURCE".
                      maxLength: 1024
                      type: string
                    size:
                      description: |-
                        The size of the filesystem that holds the changes of a mount with the mode "cow", from 16Mi to 4Ti.
                        It is reserved on the node's disk. Defaults to 4Gi.
                      maxLength: 32
                      type: string
                      x-kubernetes-validations:
                      - message: size must be a whole number with a unit, from 16Mi
                          to 4Ti, such as 500Mi or 10Gi
                        rule: 'self.matches(''^[0-9]{1,7}[MGT]i?$'') && int(self.find(''[0-9]+''))
                          >= (self.endsWith(''Mi'') ? 16 : self.endsWith(''M'') ?
                          17 : 1) && int(self.find(''[0-9]+'')) <= {''Mi'': 4194304,
                          ''Gi'': 4096, ''Ti'': 4, ''M'': 4398046, ''G'': 4398, ''T'':
                          4}[self.find(''[MGT]i?'')]'
                    snapshot:
                      description: |-
                        The name of a MountSnapshot in this namespace that a mount with the mode "cow" starts from. The mount
                        must have the snapshot's base. It is mounted once the snapshot is ready, and is not affected when that is
                        deleted or replaced.
                      maxLength: 253
                      minLength: 1
                      type: string
                    source:
                      description: |-
                        The source, in the format of its kind: "home/users/ada", "nas:/export",
                        "https://github.com/…", "CLAIM/path", "ghcr.io/org/tools:1.2", or the name of a Secret as in the field secret.
                        $(metadata.labels['KEY']) expands to a label of the Pod, $(user) to the object's percent-encoded user, and
                        $(namespace) to its namespace. Every kind but "empty" requires it.
                      maxLength: 4096
                      minLength: 1
                      type: string
                    target:
                      description: |-
                        The path beneath the mount path of the Pod's gateway volume, such as /mnt/datalayer or /home:
                        one to three segments, as in models/nlp/bert.
                      maxLength: 383
                      minLength: 1
                      type: string
                  required:
                  - target
                  type: object
                  x-kubernetes-validations:
                  - message: role requires the kind cloud-storage, and cannot be combined
                      with secret
                    rule: '!has(self.role) || self.kind == ''cloud-storage'' && !has(self.secret)'
                  - fieldPath: .source
                    message: 'the source looks like a template, but only $(user),
                      $(namespace) and $(metadata.labels[''KEY'']) are expanded: use
                      one of those'
                    rule: '!has(self.source) || !self.source.matches(''[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_.
                      -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels'')'
                  - fieldPath: .secret
                    message: 'the secret looks like a template, but only $(user),
                      $(namespace) and $(metadata.labels[''KEY'']) are expanded: use
                      one of those'
                    rule: '!has(self.secret) || !self.secret.matches(''[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_.
                      -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels'')'
                  - message: 'the kind secret takes the Secret''s name in source:
                      remove secret'
                    rule: self.kind != 'secret' || !has(self.secret)
                  - message: owner requires the kind files, cloud-storage or local-bridge,
                      or the mode cow
                    rule: '!has(self.owner) || self.kind in [''files'', ''cloud-storage'',
                      ''local-bridge''] || (self.kind == ''empty'' || has(self.mode)
                      && self.mode == ''cow'')'
                  - message: 'the kinds volume and image take no secret: an image
                      is pulled with the Pod''s imagePullSecrets'
                    rule: '!(self.kind in [''volume'', ''image'']) || !has(self.secret)'
                  - message: 'an image cannot be written: use the mode ro or cow'
                    rule: self.kind != 'image' || !has(self.mode) || self.mode !=
                      'rw'
                  - message: source is required, except for the kind empty
                    rule: self.kind == 'empty' || has(self.source)
                  - message: 'the kind empty has no source, revision or secret: remove
                      them'
                    rule: self.kind != 'empty' || !has(self.source) && !has(self.revision)
                      && !has(self.secret)
                  - message: the kind empty requires the mode cow, which is its default
                    rule: self.kind != 'empty' || !has(self.mode) || self.mode ==
                      'cow'
                  - message: 'the mode cow needs a source that does not change while
                      it is mounted: use the kind git, image, shared-folder or empty'
                    rule: '!has(self.mode) || self.mode != ''cow'' || self.kind in
                      [''git'', ''image'', ''shared-folder'', ''empty'']'
                  - message: revision must be a commit ID of 40 hexadecimal digits,
                      not a branch or a tag
                    rule: self.kind != 'git' || !has(self.mode) || self.mode != 'cow'
                      || has(self.revision) && size(self.revision) == 40
                  - message: size and snapshot require the mode cow
                    rule: '!has(self.size) && !has(self.snapshot) || (self.kind ==
                      ''empty'' || has(self.mode) && self.mode == ''cow'')'
                  - message: 'the kind shared-folder has no snapshots, because nothing
                      identifies its content: use the kind git, image or empty'
                    rule: '!has(self.snapshot) || self.kind != ''shared-folder'''
                  - message: 'kind, source, revision, snapshot, owner and mode of
                      a cow mount cannot be edited: remove the mount and add it again,
                      which discards its changes'
                    rule: '!(oldSelf.kind == ''empty'' || has(oldSelf.mode) && oldSelf.mode
                      == ''cow'') || (self.kind == ''empty'' || has(self.mode) &&
                      self.mode == ''cow'') && self.kind == oldSelf.kind && (self.kind
                      == ''image'' || (has(self.source) ? has(oldSelf.source) && self.source
                      == oldSelf.source : !has(oldSelf.source))) && (has(self.revision)
                      ? has(oldSelf.revision) && self.revision == oldSelf.revision
                      : !has(oldSelf.revision)) && (has(self.snapshot) ? has(oldSelf.snapshot)
                      && self.snapshot == oldSelf.snapshot : !has(oldSelf.snapshot))
                      && (has(self.owner) ? has(oldSelf.owner) && self.owner == oldSelf.owner
                      : !has(oldSelf.owner))'
                  - message: branch and depth require the kind git and the mode cow,
                      and a fork takes them from its snapshot
                    rule: '!has(self.branch) && !has(self.depth) || self.kind == ''git''
                      && has(self.mode) && self.mode == ''cow'' && !has(self.snapshot)'
                  - message: 'depth of a cow mount cannot be edited: run git fetch
                      --deepen or --unshallow in the copy'
                    rule: '!has(oldSelf.mode) || oldSelf.mode != ''cow'' || (has(self.depth)
                      ? self.depth : 0) == (has(oldSelf.depth) ? oldSelf.depth : 0)'
                maxItems: 32
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - target
                x-kubernetes-list-type: map
              pods:
                description: Selects the Pods, in this namespace, that receive the
                  mounts.
                properties:
                  name:
                    description: Selects the Pod with this name, even if it is created
                      later.
                    maxLength: 253
                    minLength: 1
                    type: string
                  sandboxClaim:
                    description: |-
                      Selects the Pod of this SandboxClaim (kubernetes-sigs/agent-sandbox), including its new Pod
                      after a suspend and resume.
                    maxLength: 253
                    minLength: 1
                    type: string
                  selector:
                    description: Selects all Pods with these labels.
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
                  uid:
                    description: Selects the Pod of that name only if it has this
                      UID, and so no later one.
                    maxLength: 64
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: exactly one of name, selector and sandboxClaim is required
                  rule: '(has(self.name) ? 1 : 0) + (has(self.selector) ? 1 : 0) +
                    (has(self.sandboxClaim) ? 1 : 0) == 1'
                - message: uid requires name
                  rule: '!has(self.uid) || has(self.name)'
              policy:
                default: default
                description: The name of the MountPolicy. The requester needs the
                  verb "use" or "delegate" on it in this namespace.
                maxLength: 253
                minLength: 1
                type: string
              user:
                description: The user that a service acts for, and the value of $(user).
                  Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
            required:
            - pods
            type: object
            x-kubernetes-validations:
            - message: at least one of mounts and attachments is required
              rule: has(self.mounts) || has(self.attachments)
            - message: an object with an author needs pods.name and pods.uid, which
                `kubectl get pod NAME -o jsonpath={.metadata.uid}` prints
              rule: '!has(self.author) || has(self.pods.uid)'
            - message: 'user must be the author''s name: remove it'
              rule: '!has(self.author) || !has(self.user) || self.user == self.author.name'
            - message: 'the author cannot be added, removed or replaced: create another
                object'
              rule: has(self.author) == has(oldSelf.author) && (!has(self.author)
                || self.author.name == oldSelf.author.name)
          status:
            description: PodMountsStatus is the observed state of the mounts.
            properties:
              conditions:
                description: |-
                  The Ready condition is true if all Pods have all mounts, and no Pod still has a removed one.
                  After a failure, its reason is the first failure's code.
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
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              pods:
                description: The status of up to 20 Pods. Pods that are not ready
                  come first.
                items:
                  description: PodStatus is the state of the mounts in one Pod.
                  properties:
                    message:
                      description: Which mounts are missing, and why.
                      type: string
                    name:
                      description: The Pod's name.
                      type: string
                    ready:
                      description: Whether the Pod has all mounts.
                      type: boolean
                    targets:
                      description: The targets of this object in the Pod, including
                        removed ones until their unmount is confirmed.
                      items:
                        type: string
                      type: array
                      x-kubernetes-list-type: atomic
                  required:
                  - name
                  - ready
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              summary:
                description: The number of ready Pods and of all Pods, such as "2/3".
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
    - jsonPath: .status.base.summary
      name: Base
      type: string
    - jsonPath: .status.size
      name: Size
      type: string
    - jsonPath: .spec.pod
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
          MountSnapshot is a crash-consistent copy of the changes in a copy-on-write mount, taken once, while
          the Pod runs. Any Pod of the namespace can start a mount from it. Deleting it frees its storage, and
          does not affect such mounts.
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
            description: MountSnapshotSpec names the mount to take a snapshot of.
            properties:
              author:
                description: |-
                  The requester, as `kubectl auth whoami` shows it. It is required without the verb "delegate". Only the author
                  or an administrator may then change or delete the object.
                properties:
                  groups:
                    description: The user's groups. Those that grant the rights suffice.
                    items:
                      maxLength: 512
                      type: string
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: atomic
                  name:
                    description: The user name.
                    maxLength: 255
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              pod:
                description: The name of a running Pod in this namespace.
                maxLength: 253
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'a snapshot is taken once: create another one'
                  rule: self == oldSelf
              podUID:
                description: The UID that the Pod must have.
                maxLength: 64
                minLength: 1
                type: string
              policy:
                default: default
                description: The name of the MountPolicy. The requester needs the
                  verb "use" or "delegate" on it in this namespace.
                maxLength: 253
                minLength: 1
                type: string
              target:
                description: The target of a mount of that Pod, with the mode "cow"
                  and the kind "git", "image" or "empty".
                maxLength: 383
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'a snapshot is taken once: create another one'
                  rule: self == oldSelf
              ttl:
                description: How long after its creation the snapshot is deleted,
                  such as "24h". By default it is kept.
                type: string
                x-kubernetes-validations:
                - message: ttl must be a positive duration, such as 24h
                  rule: duration(self) > duration('0s')
              user:
                description: The user that a service acts for, and the value of $(user).
                  Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
            required:
            - pod
            - target
            type: object
            x-kubernetes-validations:
            - message: an object with an author needs podUID, which `kubectl get pod
                NAME -o jsonpath={.metadata.uid}` prints
              rule: '!has(self.author) || has(self.podUID)'
            - message: 'a snapshot is taken once: create another one'
              rule: 'self.policy == oldSelf.policy && (has(self.user) ? has(oldSelf.user)
                && self.user == oldSelf.user : !has(oldSelf.user)) && (has(self.podUID)
                ? has(oldSelf.podUID) && self.podUID == oldSelf.podUID : !has(oldSelf.podUID))'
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
                  has copyOnWrite.enabled, sharedClaim.name and controller.enabled,
                  and serves this namespace
                reason: InProgress
                status: Unknown
                type: Ready
            description: MountSnapshotStatus is the progress or the result of a snapshot.
            properties:
              base:
                description: What the changes apply to. A mount that starts from the
                  snapshot must have this base.
                properties:
                  kind:
                    description: '"git", "image" or "empty".'
                    type: string
                  revision:
                    description: The commit ID.
                    type: string
                  source:
                    description: The URL of the git repository, or "REPOSITORY@sha256:HEX"
                      of the image.
                    type: string
                  summary:
                    description: The other fields in short, for kubectl get.
                    type: string
                required:
                - kind
                - summary
                type: object
              conditions:
                description: |-
                  The Ready condition is true once the snapshot is stored. Until then its reason is InProgress.
                  Any other reason is the code of a failure, which is final.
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
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              digest:
                description: The file's digest, "sha256:HEX".
                type: string
              paused:
                description: How long writes to the mount were blocked.
                type: string
              podUID:
                description: The UID of the Pod that the snapshot is taken of.
                type: string
              size:
                anyOf:
                - type: integer
                - type: string
                description: The size of the snapshot's file on the shared claim,
                  rounded up for display.
                pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                x-kubernetes-int-or-string: true
              totalBytes:
                description: The size of that file in bytes. While the snapshot is
                  in progress, it is 0 or an estimate.
                format: int64
                type: integer
              writtenBytes:
                description: How many of those bytes have been written.
                format: int64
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
    - jsonPath: .status.podMounts
      name: PodMounts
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
            description: MountPolicySpec lists what is allowed. Everything else is
              refused.
            properties:
              allow:
                description: A mount is allowed if one of these rules allows all of
                  it.
                items:
                  description: Rule allows some mounts of one kind.
                  properties:
                    allowExec:
                      description: If false, the mount must set allowExec to false.
                        Defaults to true.
                      type: boolean
                    kind:
                      description: The kind of the mount.
                      enum:
                      - files
                      - shared-folder
                      - nfs
                      - git
                      - cloud-storage
                      - local-bridge
                      - secret
                      - empty
                      - volume
                      - image
                      type: string
                    maxSize:
                      description: The largest size of a mount with the mode cow,
                        from 16Mi to 4Ti, or "0" to forbid that mode. Defaults to
                        4Gi.
                      maxLength: 32
                      type: string
                      x-kubernetes-validations:
                      - message: maxSize must be 0, or a whole number with a unit,
                          from 16Mi to 4Ti, such as 10Gi
                        rule: 'self == ''0'' || self.matches(''^[0-9]{1,7}[MGT]i?$'')
                          && int(self.find(''[0-9]+'')) >= (self.endsWith(''Mi'')
                          ? 16 : self.endsWith(''M'') ? 17 : 1) && int(self.find(''[0-9]+''))
                          <= {''Mi'': 4194304, ''Gi'': 4096, ''Ti'': 4, ''M'': 4398046,
                          ''G'': 4398, ''T'': 4}[self.find(''[MGT]i?'')]'
                    mode:
                      default: ro
                      description: '"ro" allows the modes ro and cow, and "rw" allows
                        all modes.'
                      enum:
                      - ro
                      - rw
                      type: string
                    owners:
                      description: |-
                        The "uid:gid" that the mount may name as its owner, or "*" for any. By default it may name none, and its
                        files belong to the Pod's user.
                      items:
                        pattern: ^([*]|(0|[1-9][0-9]{0,9}):(0|[1-9][0-9]{0,9}))$
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    roles:
                      description: The bucket roles that the mount may name, or "*"
                        for any. By default it may name none.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    secrets:
                      description: |-
                        The Secrets that the mount may take credentials from. By default none, except that a bridge may use a Secret
                        that its Pod owns.
                      items:
                        description: |-
                          Pattern matches a path by its segments. "*" matches any part of one segment, and a final "/**" any number of
                          segments, even none. $(user), $(namespace) and $(metadata.labels['KEY']) expand to the object's user, its
                          namespace and a label of the Pod; an empty one matches nothing. A segment has at most one variable or "*".
                        maxLength: 512
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: a path segment may have one of *, $(user), $(namespace)
                            and $(metadata.labels['KEY']); ** must be the whole last
                            segment
                          rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                        - message: write the path without . and .. segments
                          rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    snapshots:
                      description: The MountSnapshots that the mount may start from,
                        besides those of its own user.
                      items:
                        description: |-
                          Pattern matches a path by its segments. "*" matches any part of one segment, and a final "/**" any number of
                          segments, even none. $(user), $(namespace) and $(metadata.labels['KEY']) expand to the object's user, its
                          namespace and a label of the Pod; an empty one matches nothing. A segment has at most one variable or "*".
                        maxLength: 512
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: a path segment may have one of *, $(user), $(namespace)
                            and $(metadata.labels['KEY']); ** must be the whole last
                            segment
                          rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                        - message: write the path without . and .. segments
                          rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    source:
                      description: |-
                        The allowed sources, such as "teams/$(namespace)/**", "https://github.com/acme/*" or "ghcr.io/acme/**".
                        An image without a tag allows all its tags and digests.
                      maxLength: 512
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: a path segment may have one of *, $(user), $(namespace)
                          and $(metadata.labels['KEY']); ** must be the whole last
                          segment
                        rule: self.matches(r"^([^*$/{}<>]*([*]|[$][(](user|namespace|metadata[.]labels[[]'[A-Za-z0-9./_-]+'[]])[)])?[^*$/{}<>]*[$]?(/|$))*([*][*])?$")
                      - message: write the path without . and .. segments
                        rule: '!self.matches(''(^|/)[.][.]?(/|$)'')'
                  required:
                  - kind
                  type: object
                  x-kubernetes-validations:
                  - message: source is required, except for the kind empty, which
                      has none
                    rule: has(self.source) != (self.kind == 'empty')
                  - message: roles requires the kind cloud-storage
                    rule: '!has(self.roles) || self.kind == ''cloud-storage'''
                  - message: secrets requires the kind git, cloud-storage or local-bridge;
                      the kind secret takes its names in source
                    rule: '!has(self.secrets) || self.kind in [''git'', ''cloud-storage'',
                      ''local-bridge'']'
                  - message: 'maxSize requires a kind with the mode cow: git, image,
                      shared-folder or empty'
                    rule: '!has(self.maxSize) || self.kind in [''git'', ''image'',
                      ''shared-folder'', ''empty'']'
                  - message: snapshots requires the kind git, image or empty
                    rule: '!has(self.snapshots) || self.kind in [''git'', ''image'',
                      ''empty'']'
                maxItems: 64
                type: array
                x-kubernetes-list-type: atomic
              namespaceSelector:
                description: Selects the namespaces in which the policy applies. An
                  empty selector selects all served namespaces.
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
            description: MountPolicyStatus counts the users of a policy.
            properties:
              conditions:
                description: |-
                  The Ready condition is false if a part of the policy can never match, such as an invalid selector or a label
                  that is not listed in the chart's controller.labels.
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
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              namespaces:
                description: The number of served namespaces that the policy selects.
                format: int32
                type: integer
              podMounts:
                description: The number of PodMounts that name the policy.
                format: int32
                type: integer
              users:
                description: The number of different users of those objects.
                format: int32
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

---
# Source: node-mounts/templates/policy-roles.yaml
# For RoleBindings. An administrator also grants `use` or `delegate` on a MountPolicy, and pods/exec on a user's Pod.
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
    resources: [podmounts, mountsnapshots]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [get, list, watch]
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
# For RoleBindings. An administrator also grants `use` or `delegate` on a MountPolicy, and pods/exec on a user's Pod.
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
    resources: [podmounts, mountsnapshots]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]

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
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # To recheck the rights of authors.
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]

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
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
  - apiGroups: [mounts.datalayer.io]
    resources: [podmounts]
    verbs: [get, list, watch]
  - apiGroups: [mounts.datalayer.io]
    resources: [podmounts/status]
    verbs: [update]
  # To resolve a SandboxClaim of kubernetes-sigs/agent-sandbox to its Pod.
  - apiGroups: [agents.x-k8s.io]
    resources: [sandboxes]
    verbs: [get]
  - apiGroups: [extensions.agents.x-k8s.io]
    resources: [sandboxclaims]
    verbs: [get]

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

---
# Source: node-mounts/templates/policy-roles.yaml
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
  name: datalayer-node-mounts-default-policy
  namespace: datalayer-runtimes
rules:
  - apiGroups: [mounts.datalayer.io]
    resources: [mountpolicies]
    resourceNames: [default]
    verbs: [use, delegate]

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

---
# Source: node-mounts/templates/policy-roles.yaml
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
  name: datalayer-node-mounts-default-policy
  namespace: datalayer-runtimes
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "datalayer-node-mounts-default-policy"
subjects:
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: system:masters
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: kubeadm:cluster-admins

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
            healthPort: 9808
            kubeletDir: /var/lib/kubelet
            logLevel: info
            maxMountsPerNode: 512
            maxMountsPerPod: 32
            root: /var/lib/datalayer/node-mount-gateway
          copyOnWrite:
            enabled: false
          credentials: false
          driver:
            gatewayOnly: true
          events: true
          kinds:
            cloudStorage:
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
              enabled: true
            localBridge:
              enabled: false
              sandboxOnlySize: 5Gi
            nfs:
              enabled: false
              servers: []
              timeout: 30s
            secret:
              enabled: false
            volume:
              enabled: true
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
          sharedClaim:
            extra: {}
            mountPath: /mnt/shared-fs
            name: ""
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
# Source: node-mounts/templates/controller.yaml
# Writes the grants that PodMounts specify, and manages holders. Replicas elect a leader.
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
            - --namespace=datalayer-runtimes
            - --annotation-prefix=runtime-pools.datalayer.io
            - --labels=
            - --kinds=image,volume
            - --copy-secrets=false
            - --default-policy=true
            - --recheck-interval=2m
            - --events=true
            - "--holder-image=ghcr.io/datalayer/node-mounts:0.1.0"
            - --holder-owner=datalayer-node-mounts-controller-holders
            - --holder-priority-class=datalayer-node-mounts-holder
            - --holder-linger=5m
            - --holder-grace-period=10m
            - "--holder-resources={}"
            - "--holder-labels={}"
            - "--holder-annotations={\"gke-gcsfuse/volumes\":\"true\"}"
            - --holder-allow-attach=cephfs.csi.ceph.com
            - --shared-claims=
            - --max-mounts-per-pod=32
            - --release-namespace=datalayer-system
            - --leader-elect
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
    # An account that may delete this policy administers the release.
    - expression: >-
        has(namespaceObject.metadata.deletionTimestamp) ||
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
        resources: [podmounts, mountsnapshots]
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
    # Empty unless the object is pinned to one Pod.
    - name: pod
      expression: >-
        request.resource.resource == "podmounts"
        ? (has(variables.spec.pods.uid) ? variables.spec.pods.?name.orValue("") : "")
        : (has(variables.spec.podUID) ? variables.spec.pod : "")
    - name: mayDelegate
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").namespace(request.namespace).name(variables.policy).check("delegate").allowed()
    - name: mayDelegateOld
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").namespace(request.namespace).name(variables.oldPolicy).check("delegate").allowed()
    - name: mayUse
      expression: >-
        authorizer.group("mounts.datalayer.io").resource("mountpolicies").namespace(request.namespace).name(variables.policy).check("use").allowed()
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
        oldObject.metadata.name + " belongs to a service: to change or delete it, you need the verb delegate on the MountPolicy " + variables.oldPolicy + ", or manage on " + request.resource.resource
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
        variables.requester + " may not use the MountPolicy " + variables.policy + " in the namespace " + request.namespace + ": name one that `node-mounts can-i` lists, or ask an administrator for the verb use or delegate on it"
    - expression: "!variables.writesSpec || variables.mayDelegate || has(variables.spec.author)"
      reason: Forbidden
      messageExpression: >-
        "spec.author is required without the verb delegate on the MountPolicy " + variables.policy + ": set spec.author.name to " + variables.requester + " and spec.author.groups to your groups, or use `node-mounts grant`"
    # An administrator's change keeps the author, whose rights the controller still rechecks.
    - expression: >-
        !variables.writesSpec || !has(variables.spec.author) ||
        (variables.spec.author.name == variables.requester &&
        variables.spec.author.?groups.orValue([]).all(g, g in request.userInfo.?groups.orValue([]))) ||
        (!variables.creates && variables.spec.?author == variables.oldSpec.?author && variables.mayManage && variables.mayDelegate)
      reason: Forbidden
      messageExpression: >-
        "spec.author must have the name " + variables.requester + " and only groups that `kubectl auth whoami` shows"
    - expression: "!variables.writesSpec || variables.mayDelegate || (variables.pod != '' && variables.mayExec)"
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
        !has(object.metadata.labels) && !has(object.metadata.annotations) && !has(object.metadata.finalizers)
      reason: Forbidden
      message: "the role node-mounts-user may only create the Secret of a bridge (named bridge-*, Opaque, with the keys mount-token and relay-url, and without labels, annotations and finalizers): for other Secrets, you also need the verb update on secrets"
    # The controller copies only those bridge Secrets that have no owner.
    - expression: >-
        variables.owners.size() == 1 && variables.owners[0].apiVersion == "v1" && variables.owners[0].kind == "Pod" &&
        authorizer.group("").resource("pods").subresource("exec").namespace(request.namespace).name(variables.owners[0].name).check("create").allowed()
      reason: Forbidden
      message: "the Secret of a bridge must be owned by one Pod that you may exec into: use `node-mounts share --pod` with your own Pod"

---
# Source: node-mounts/templates/admission-grants.yaml
# Restricts who may write the grant, the status, the annotations of snapshots and holders, and the label.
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
        ((object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue()) &&
        object.metadata.?labels.orValue({}).size() + object.metadata.?annotations.orValue({}).size() > 256) ||
        (request.operation == "CREATE"
        ? object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"].hasValue() || object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"].hasValue() ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() ||
        (request.kind.kind == "Binding" && object.metadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue())
        : object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] ||
        object.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] != oldObject.metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] ||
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
    # The annotations that the agent, or else the snapshot controller, may change.
    - name: ownKeys
      expression: >-
        variables.isAgent ? ["runtime-pools.datalayer.io/node-mount-gateway-ready", "runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] : ["runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"]
    - name: changesOnlyOwnKeys
      expression: >-
        dyn(object).spec == dyn(oldObject).spec &&
        variables.newLabels == variables.oldLabels &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        variables.newAnnotations.all(k, k in variables.ownKeys || variables.oldAnnotations[?k] == variables.newAnnotations[?k]) &&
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
        request.userInfo.username + " may not write runtime-pools.datalayer.io/node-mount-gateway-mounts: it can mount any directory of the shared claim. Use an account that may write grants, or add this one to the chart's admission.grants.writers."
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
        ["cluster-autoscaler.kubernetes.io/daemonset-pod","cluster-autoscaler.kubernetes.io/enable-ds-eviction","gke-gcsfuse/volumes","mounts.datalayer.io/holder-tenant"].all(k, object.metadata.?annotations[?k] == oldObject.metadata.?annotations[?k]) &&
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
# Source: node-mounts/templates/admission-holders.yaml
# Confines the controller's rights to create and delete Pods. Mutating webhooks run first, so a holder
# may have unprivileged sidecars, such as that of a CSI driver, and token volumes that nothing mounts.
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
    # grant, setting a user label, creating a PodMounts, or changing the image of another Pod.
    - name: tokenIsPowerful
      expression: >-
        "system:serviceaccount:" + request.namespace + ":" + variables.account in ["system:serviceaccount:datalayer-system:datalayer-node-mounts-controller"] ||
        ["system:authenticated", "system:serviceaccounts", "system:serviceaccounts:" + request.namespace].exists(g, g in ["system:masters","kubeadm:cluster-admins"]) ||
        authorizer.serviceAccount(request.namespace, variables.account).group("").resource("pods").namespace(request.namespace).check("patch").allowed() ||
        authorizer.serviceAccount(request.namespace, variables.account).group("mounts.datalayer.io").resource("podmounts").namespace(request.namespace).check("create").allowed()
    # hostPath volumes that overlap a node directory that exposes other Pods' mounts.
    - name: hostPaths
      expression: >-
        variables.volumes.filter(v, has(v.hostPath) && ["/var/lib/kubelet","/var/lib/datalayer/node-mount-gateway","/proc"].exists(d,
        (v.hostPath.path + "/").startsWith(d + "/") || d.startsWith(v.hostPath.path + (v.hostPath.path.endsWith("/") ? "" : "/")))).map(v, v.name)
    - name: badGatewayMounts
      expression: >-
        variables.all.filter(c, c.?volumeMounts.orValue([]).exists(m, m.name == "node-mount-gateway" &&
        (m.?mountPropagation.orValue("") != "HostToContainer" || m.?subPath.orValue("") != "" || m.?subPathExpr.orValue("") != "")))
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
    - expression: object.spec.?hostUsers.orValue(true) == true
      message: >-
        hostUsers: false gives the Pod its own user namespace, so granted directories would have the wrong owners: remove it.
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
        "container " + variables.tokenHolders.map(c, c.name).join(", ") + " mounts the token of a service account that can get other users' folders: it may write grants, patch Pods or create PodMounts. Use another account, or set automountServiceAccountToken: false and mount the token only in containers listed in the chart's admission.pods.tokenContainers."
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
      message: "runtime-pools.datalayer.io/node-mount-gateway-mounts of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-ready of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-status of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == dyn(object).?spec.?additionalPodMetadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-holder-problems of spec.additionalPodMetadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"] == dyn(object).?spec.?additionalPodMetadata.?labels[?"runtime-pools.datalayer.io/node-mount-gateway"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway of spec.additionalPodMetadata.labels would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-mounts"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-mounts of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-ready"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-ready of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-requests of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-snapshot-status"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-snapshot-status of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"
    # An unchanged value is allowed, so that finalizers can still be removed.
    - expression: >-
        !dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"].hasValue() ||
        (request.operation == "UPDATE" && dyn(oldObject).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"] == dyn(object).?spec.?podTemplate.?metadata.?annotations[?"runtime-pools.datalayer.io/node-mount-gateway-holder-problems"])
      reason: Forbidden
      message: "runtime-pools.datalayer.io/node-mount-gateway-holder-problems of spec.podTemplate.metadata.annotations would be copied onto a running Pod, where it controls mounts of the shared claim: remove it, and use an account that may write grants to grant to the Pod"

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
          values: ["datalayer-runtimes"]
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
