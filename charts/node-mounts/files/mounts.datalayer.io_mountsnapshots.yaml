---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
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
    - jsonPath: .spec.workspace.name
      name: Workspace
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Damaged")].status
      name: Damaged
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
          MountSnapshot is a named copy of one checkpoint of a Workspace. Use it to share that state, or to keep the state
          after the workspace is deleted. Writable copies and workspaces in the same namespace can start from a snapshot, and
          are not affected by its deletion. The content of a deleted snapshot is retained.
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
            description: spec names the checkpoint to take a snapshot of.
            properties:
              author:
                description: |-
                  author identifies the user who creates the object, as `kubectl auth whoami` shows them. It is required unless the
                  requester is granted the verb "delegate" on the policy. If author is set, only that user or an administrator may
                  change or delete the object.
                properties:
                  groups:
                    description: groups are the user's groups. It is enough to list
                      the groups that grant the required permissions.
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
              image:
                description: |-
                  image is a new location for the base image, for example after a registry move. It must name the same digest as
                  status.base.image. New copies and workspaces pull the image from this location.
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
                  message: must be [registry/]repository[:tag][@sha256:digest], with
                    a lower-case repository and without a scheme or credentials
                  rule: 'self.reference.contains(''$('') ? self.reference.matches(r"^([\w.:/@-]|\$\((user|namespace|metadata\.labels\[''[\w./-]+''\])\))+$")
                    : !self.reference.matches(''^[^@]{256}'') && self.reference.matches(r''^(([a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(:\d{1,5})?/)?[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[a-f0-9]{64})?$'')'
              policy:
                default: default
                description: |-
                  policy is the name of the MountPolicy. The requester needs the RBAC verb "use" on it in this namespace, or the verb
                  "delegate" from a ClusterRoleBinding. For the policy "default", "use" must come from a ClusterRoleBinding too.
                maxLength: 253
                minLength: 1
                type: string
              ttlSeconds:
                description: ttlSeconds is how long after its creation the snapshot
                  is deleted and purged. By default it is kept.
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
                description: |-
                  workspace names a Workspace, mounted or not. To include the latest changes of a mounted workspace, request a save
                  first.
                properties:
                  checkpoint:
                    description: checkpoint is the number of a checkpoint in the workspace's
                      history.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest is optional. It must match the checkpoint's
                      digest, or the snapshot fails.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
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
                    description: |-
                      recovered selects changes that were recovered after a takeover. Set it to a writer ID from the Workspace's
                      status.recovered.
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
                - fieldPath: .digest
                  message: requires checkpoint
                  rule: '!has(self.digest) || has(self.checkpoint)'
                - message: at most one of the fields in [recovered checkpoint] may
                    be set
                  rule: (has(self.recovered)?1:0)+(has(self.checkpoint)?1:0) <= 1
            required:
            - workspace
            type: object
            x-kubernetes-validations:
            - message: 'a snapshot is taken once: create another one'
              rule: 'self.policy == oldSelf.policy && (has(self.user) ? has(oldSelf.user)
                && self.user == oldSelf.user : !has(oldSelf.user))'
            - fieldPath: .image
              message: must not have variables, because the base is the same in every
                Pod
              rule: '!has(self.image) || !self.image.reference.contains(''$('')'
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
                message: waiting for the workspace controller, which runs if the chart
                  has controller.enabled, copyOnWrite.enabled, and store.url or sharedVolume.claimName,
                  and serves this namespace
                reason: WaitingForController
                status: Unknown
                type: Ready
            description: status is the progress or the result.
            minProperties: 1
            properties:
              adopted:
                description: adopted is true if the snapshot took over the retained
                  data of an earlier MountSnapshot.
                type: boolean
              base:
                description: base is the source that the snapshot's changes apply
                  to. Copies of the snapshot use the same base.
                properties:
                  empty:
                    description: empty is the base of a scratch directory.
                    type: object
                  git:
                    description: |-
                      git is the base commit. It names no branch, because branches are saved with the changes. After a node mounts the
                      base, url is the URL that the commit was fetched from.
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
                  image:
                    description: |-
                      image is the base image. After a node mounts the base, the reference names the repository that the image was
                      pulled from.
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
                  movedTo:
                    description: movedTo is the reference that the next mount pulls,
                      if it differs from image.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  stored:
                    description: |-
                      stored is true if the store contains the files of the Git base. A mount then needs neither the Git server nor a
                      Secret.
                    type: boolean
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
              check:
                description: check is the last check of the stored data.
                properties:
                  request:
                    description: request is the value that the annotation mounts.datalayer.io/check
                      had when the check began.
                    maxLength: 64
                    minLength: 1
                    type: string
                  time:
                    description: time is when the check ended.
                    format: date-time
                    type: string
                required:
                - time
                type: object
              conditions:
                description: |-
                  conditions contains the Ready condition, which is true once the snapshot is stored. Until then its reason is
                  WaitingForController, InProgress or AdoptionNotAllowed. Any other reason is a failure, which is final. The
                  Damaged condition appears while some stored data cannot be read.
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
              copySize:
                description: copySize is the size of the workspace that the snapshot
                  is taken of, and the default size of its copies.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              digest:
                description: digest identifies the snapshot's content, as "sha256:HEX".
                maxLength: 128
                minLength: 1
                type: string
              diskBytes:
                description: |-
                  diskBytes is the maximum disk space that the snapshot's changes use on a node. It counts against the policy's
                  limits.nodeDisk once for each copy.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              objectUID:
                description: |-
                  objectUID is the UID of the object for which this status was written. A status with another object's UID, such as
                  a status restored from a backup, is ignored.
                maxLength: 64
                minLength: 1
                type: string
              size:
                description: size is the snapshot's size in the store, including a
                  Git base, rounded up for display.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              storeID:
                description: storeID names the directory in the store. It stays the
                  same when a later object adopts the data.
                maxLength: 64
                minLength: 1
                pattern: ^[a-z0-9-]+$
                type: string
              totalBytes:
                description: |-
                  totalBytes is the snapshot's size in the store, in bytes. While the snapshot is in progress, it is unset or an
                  estimate.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              writtenBytes:
                description: writtenBytes is how many of the totalBytes have been
                  written.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - fieldPath: .spec.image
          message: 'the base cannot change: to move it, write REPOSITORY@DIGEST with
            the digest in status.base.image'
          rule: '!has(self.spec.image) || has(oldSelf.spec.image) && self.spec.image
            == oldSelf.spec.image || oldSelf.?status.?base.?image.hasValue() && oldSelf.status.base.image.reference.contains(''@'')
            && self.spec.image.reference.find(''@.*'') == oldSelf.status.base.image.reference.find(''@.*'')'
    served: true
    storage: true
    subresources:
      status: {}
