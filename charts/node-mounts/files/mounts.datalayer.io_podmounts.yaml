---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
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
