---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: retaineddata.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: RetainedData
    listKind: RetainedDataList
    plural: retaineddata
    shortNames:
    - retained
    singular: retaineddata
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .data.kind
      name: Kind
      type: string
    - jsonPath: .data.namespace
      name: Of-Namespace
      type: string
    - jsonPath: .data.name
      name: Object
      type: string
    - jsonPath: .data.owner.user
      name: User
      type: string
    - jsonPath: .data.reason
      name: Reason
      type: string
    - jsonPath: .data.purgeAt
      name: Purge-At
      type: string
    - jsonPath: .data.bytes
      name: Bytes
      type: integer
    - jsonPath: .data.base
      name: Base
      priority: 1
      type: string
    - jsonPath: .data.owner.policy
      name: Policy
      priority: 1
      type: string
    - jsonPath: .data.namespaceUID
      name: Namespace-UID
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          RetainedData represents the stored files of a Workspace or a MountSnapshot that no longer exists. The workspace
          controller derives this object from the store, so deleting the object purges nothing. To purge the files, set the
          annotation mounts.datalayer.io/purge to the object's UID. Data of an earlier namespace or of another cluster appears
          only in the release's namespace.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          data:
            description: data describes the stored files and the object that owned
              them.
            properties:
              base:
                description: base describes the source that the workspace or snapshot
                  started from.
                maxLength: 4096
                minLength: 1
                type: string
              bytes:
                description: bytes is the size that counts against the owner's limits.stored.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              cluster:
                description: cluster is set if the reason is OtherCluster. It is the
                  UID of that cluster's namespace kube-system.
                maxLength: 63
                minLength: 1
                type: string
              deletedAt:
                description: |-
                  deletedAt is the start of the retention period, normally the time of the deletion. The period restarts when a new
                  object is about to adopt the data.
                format: date-time
                type: string
              forks:
                description: forks lists the forks that depend on the data. The data
                  is not purged while they exist.
                items:
                  description: Text is a short string that only a controller writes.
                  maxLength: 1024
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
                x-kubernetes-list-type: atomic
              kind:
                description: kind is the kind of the object that owned the data.
                enum:
                - Workspace
                - MountSnapshot
                type: string
              name:
                description: name is the name of the object that owned the data.
                maxLength: 1024
                minLength: 1
                type: string
              namespace:
                description: namespace is the namespace of the object that owned the
                  data.
                maxLength: 1024
                minLength: 1
                type: string
              namespaceUID:
                description: namespaceUID is the UID of the namespace that owned the
                  data.
                maxLength: 63
                minLength: 1
                type: string
              owner:
                description: owner is who may adopt and purge the data.
                properties:
                  author:
                    description: author is true if the name is from spec.author, and
                      false if it is from the spec.user that a service has set.
                    type: boolean
                  policy:
                    description: policy is the MountPolicy of the object that owned
                      the data.
                    maxLength: 253
                    minLength: 1
                    type: string
                  user:
                    description: user is the user's name. It is unset if a service
                      created the object without naming a user.
                    maxLength: 255
                    minLength: 1
                    type: string
                required:
                - policy
                type: object
              purgeAt:
                description: purgeAt is when the data will be purged. If it is unset,
                  the data stays until it is purged on request.
                format: date-time
                type: string
              reason:
                description: |-
                  reason explains why the data is retained. Deleted means that its object was deleted. ObjectMissing means that the
                  object is gone, but no retention period runs, as when the controller saw no deletion. The other reasons appear
                  only in the release's namespace: NamespaceGone, OtherNamespace (the namespace was recreated), OtherCluster, and
                  Unreadable (the newest metadata in the store is damaged). With Unreadable, the other fields may be outdated or
                  "unknown".
                enum:
                - Deleted
                - ObjectMissing
                - NamespaceGone
                - OtherNamespace
                - OtherCluster
                - Unreadable
                type: string
              setAside:
                description: |-
                  setAside is true if another directory was chosen for the workspace. No Workspace adopts this one unless it is
                  chosen in turn, and it stays until it is purged on request.
                type: boolean
              storeID:
                description: storeID is the status.storeID of the object that owned
                  the data.
                maxLength: 64
                minLength: 1
                pattern: ^[a-z0-9-]+$
                type: string
              workspace:
                description: |-
                  workspace describes the base and the size that a Workspace needs to adopt the data. It is unset for a snapshot,
                  and for a deleted temporary workspace that is retained only for its forks.
                properties:
                  fork:
                    description: fork is the checkpoint that the Workspace was forked
                      from.
                    properties:
                      checkpoint:
                        description: |-
                          checkpoint is the number of a checkpoint in that Workspace's history. To fork the present state of a mounted
                          workspace, request a save first.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      digest:
                        description: digest is optional. It must match the checkpoint's
                          digest, or the fork fails.
                        maxLength: 71
                        minLength: 71
                        pattern: ^sha256:[0-9a-f]{64}$
                        type: string
                      persistent:
                        description: |-
                          persistent keeps the fork like any other workspace: it has no idle TTL by default, its files are retained when it
                          is deleted, and backups include it. Without this field, the fork is temporary. The CLI and the clients set it for
                          a fork that their caller has named.
                        type: boolean
                      workspace:
                        description: |-
                          workspace is the name of a Workspace in this namespace with the same user and policy. That Workspace may itself
                          be a fork.
                        maxLength: 253
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'must be the name of an object: lower-case letters,
                            digits, ''-'' and ''.'''
                          rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                    required:
                    - checkpoint
                    - workspace
                    type: object
                  git:
                    description: git is the Git commit that the Workspace started
                      from.
                    properties:
                      branch:
                        description: |-
                          branch is the branch that a writable copy starts on. Both the branch and its upstream, origin/BRANCH, point to
                          commit. If branch is omitted, HEAD is detached.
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
                      lfsPointers:
                        description: |-
                          lfsPointers mounts the pointers of Git LFS. By default, a read-only mount fetches their content, or fails. A writable
                          copy always has the pointers.
                        type: boolean
                      secretName:
                        description: |-
                          secretName names a Secret with credentials. The Secret must carry the label mounts.datalayer.io/mountable=true,
                          or be owned by the Pod.
                        maxLength: 253
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: must be the name of an object, with lower-case
                            letters, digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                          rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                            && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                      url:
                        description: url is https://HOST/PATH, ssh://USER@HOST/PATH
                          or USER@HOST:PATH.
                        maxLength: 2048
                        minLength: 1
                        type: string
                    required:
                    - commit
                    - url
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .url
                      message: 'must not have credentials, not even a user name: put
                        them into a Secret, and set secretName'
                      rule: '!self.url.matches(''^https://[^/]*@'')'
                    - fieldPath: .url
                      message: must be https://HOST/PATH, ssh://USER@HOST/PATH or
                        USER@HOST:PATH
                      rule: self.url.matches(r'^((https://|ssh://[\w.-]+@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|[\w.-]+@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                    - fieldPath: .url
                      message: 'must name a host, without credentials: a DNS name,
                        an IPv4 address, or an IPv6 address in brackets'
                      rule: self.url.matches(r'^(https://|(ssh://)?\w[\w.-]{0,63}@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                        && !self.url.matches(r'^(https://|(ssh://)?[\w.-]+@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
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
                  history:
                    description: history defines which checkpoints the Workspace kept.
                    minProperties: 1
                    properties:
                      budget:
                        description: |-
                          budget limits the storage that older checkpoints may use, and counts against the policy's limits.stored. When the
                          history exceeds the budget, some checkpoints are deleted and counted in status.droppedCheckpoints. Defaults to
                          four times the workspace's size. The budget cannot be lowered below the size of the pinned checkpoints. Removing
                          the field keeps the current budget.
                        maxLength: 32
                        type: string
                        x-kubernetes-validations:
                        - message: must be from 1Mi to 64Ti, in Mi, Gi, Ti, M, G or
                            T without a B, such as 500Mi or 1.5Gi
                          rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') &&
                            !quantity(self).isLessThan(quantity('1Mi')) && !quantity(self).isGreaterThan(quantity('64Ti'))
                      keepDaily:
                        description: keepDaily keeps one checkpoint per day for this
                          many recent days, counting only days with a save. Defaults
                          to 7.
                        format: int32
                        maximum: 30
                        minimum: 0
                        type: integer
                      keepHourly:
                        description: |-
                          keepHourly keeps one checkpoint per hour for this many recent hours, counting only hours with a save. Defaults to
                          24.
                        format: int32
                        maximum: 48
                        minimum: 0
                        type: integer
                      keepLast:
                        description: |-
                          keepLast is how many of the newest checkpoints are kept. Those of automatic saves are dropped first. Defaults to
                          100.
                        format: int32
                        maximum: 200
                        minimum: 1
                        type: integer
                    type: object
                  image:
                    description: image is the OCI image that the Workspace started
                      from.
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
                  imageDigest:
                    description: imageDigest is the Workspace's status.imageDigest.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  revision:
                    description: revision is the branch or tag that git.commit was
                      resolved from.
                    maxLength: 256
                    minLength: 1
                    type: string
                  size:
                    description: size is the Workspace's status.size.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                    type: string
                  snapshot:
                    description: snapshot is the MountSnapshot that the Workspace
                      started from. The MountSnapshot need not exist any more.
                    properties:
                      name:
                        description: |-
                          name is the name of a MountSnapshot in this namespace. The copy is mounted once the snapshot is ready. The policy
                          must allow a writable copy of the snapshot's base.
                        maxLength: 253
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'must be the name of an object: lower-case letters,
                            digits, ''-'' and ''.'''
                          rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                      secretName:
                        description: |-
                          secretName names a Secret with credentials for a Git base. The Secret is needed only if the snapshot's stored
                          copy of the base is missing or damaged. Defaults to the Secret in the snapshot's status.base.
                        maxLength: 253
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: must be the name of an object, with lower-case
                            letters, digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                          rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                            && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                    required:
                    - name
                    type: object
                  temporary:
                    description: temporary is true for a temporary workspace whose
                      object was lost, and not deleted.
                    type: boolean
                type: object
            required:
            - kind
            - name
            - namespace
            - owner
            - reason
            - storeID
            type: object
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
        required:
        - data
        type: object
    selectableFields:
    - jsonPath: .data.name
    - jsonPath: .data.owner.user
    served: true
    storage: true
    subresources: {}
