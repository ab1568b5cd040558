---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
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
    - jsonPath: .spec['author.name','user']
      name: User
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
    - jsonPath: .status.used
      name: Used
      type: string
    - jsonPath: .status.inodes.summary
      name: Inodes
      type: string
    - jsonPath: .status.podName
      name: Pod
      type: string
    - jsonPath: .status.conditions[?(@.type=="Saved")].status
      name: Saved
      type: string
    - jsonPath: .status.lastUsedAt
      name: Last-Used
      type: date
    - jsonPath: .status.savedAt
      name: Last-Save
      priority: 1
      type: date
    - jsonPath: .status.parent.name
      name: Parent
      priority: 1
      type: string
    - jsonPath: .status.nodeName
      name: Node
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="ChangesLost")].status
      name: Changes-Lost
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
          Workspace is a writable copy that outlives its Pod: it is saved to the store, and continues in the next Pod
          that mounts it, on any node. One Pod has it at a time. Deleting it waits while it is mounted. Its files are then
          retained, and a new Workspace with the same name and owner adopts them, unless it is temporary.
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
            description: spec defines what the workspace starts from, how large it
              is, and how often it is saved.
            properties:
              abandon:
                description: |-
                  abandon locks the workspace for ever if it is this object's UID, unless a node has opened it. The controller sets
                  it before it replaces a workspace that a MountBinding corrects.
                maxLength: 64
                minLength: 1
                type: string
              acceptDamage:
                description: |-
                  acceptDamage is the value "damaged-NUMBER" that the condition Damaged names. The next Pod then continues without the
                  damaged files. That deletes nothing.
                maxLength: 64
                minLength: 1
                pattern: ^damaged-[0-9]+$
                type: string
              acceptLoss:
                description: |-
                  acceptLoss clears the condition ChangesLost if it lists the value that the condition names: a writer, or
                  status.lostRecord. That deletes nothing.
                items:
                  description: |-
                    WriterID identifies a writer, which is the copy of a workspace on one node. Some fields also accept the name of
                    another loss: "damaged-NUMBER" or "record-NUMBER".
                  maxLength: 64
                  minLength: 1
                  pattern: ^\w[\w.-]*$
                  type: string
                maxItems: 64
                type: array
                x-kubernetes-list-type: set
              author:
                description: |-
                  author is the requester, as `kubectl auth whoami` shows it. It is required unless the requester has the verb
                  "delegate". If it is set, only the author or an administrator may change or delete the object.
                properties:
                  groups:
                    description: groups are the user's groups. It is enough to list
                      those through which the user has the required rights.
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
                description: discard lists writers whose recovered changes are deleted,
                  also if those arrive later. See status.recovered.
                items:
                  description: |-
                    WriterID identifies a writer, which is the copy of a workspace on one node. Some fields also accept the name of
                    another loss: "damaged-NUMBER" or "record-NUMBER".
                  maxLength: 64
                  minLength: 1
                  pattern: ^\w[\w.-]*$
                  type: string
                maxItems: 64
                type: array
                x-kubernetes-list-type: set
              dropHistory:
                description: |-
                  dropHistory asks for older checkpoints to be removed for good. A request that the object is created with is never
                  carried out.
                properties:
                  before:
                    description: before is the number of the oldest checkpoint that
                      stays. By default only the newest one stays.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest makes the drop fail unless that checkpoint
                      has this digest.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
                  request:
                    description: request must be higher than status.dropHistory.request.
                      The drop has ended once that is at least as high.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                required:
                - request
                type: object
                x-kubernetes-validations:
                - message: 'a request cannot change: raise its number'
                  rule: self.request != oldSelf.request || self == oldSelf
                - fieldPath: .digest
                  message: requires before
                  rule: '!has(self.digest) || has(self.before)'
              fork:
                description: |-
                  fork is a checkpoint of another Workspace, which keeps it until this one is purged. A fork is always temporary, and its
                  default size is that of the other Workspace.
                properties:
                  checkpoint:
                    description: checkpoint is the number of a kept checkpoint. To
                      fork the present state of a mounted workspace, request a save
                      first.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest makes the fork fail unless the checkpoint
                      has this digest.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
                  workspace:
                    description: workspace is the name of a Workspace in this namespace
                      with the same user and policy. It may be a fork itself.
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
                x-kubernetes-validations:
                - message: 'the base cannot change: create another Workspace'
                  rule: self == oldSelf
              fromTemplate:
                description: |-
                  fromTemplate is true if the controller has created the object from a MountBinding's template. Until a node opens
                  it, a later template then also corrects it to a smaller size, or to another commit of its revision.
                type: boolean
              git:
                description: |-
                  git is a commit of a Git repository. The workspace stores it after the first mount, and then needs neither the
                  server nor the Secret. Its url and secretName may change, as when the repository has moved: the next mount then
                  fetches the commit from the new url.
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
              history:
                description: history defines which checkpoints are kept.
                minProperties: 1
                properties:
                  budget:
                    description: |-
                      budget is how many bytes the older checkpoints may add to the store, and counts against the policy's limits.stored.
                      Above it, some are dropped, and status.droppedCheckpoints reports that. Defaults to four times the size. It cannot be
                      lowered below the pinned checkpoints, and removing the field keeps the budget.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: must be from 1Mi to 64Ti, such as 500Mi or 1.5Gi
                      rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('1Mi'))
                        && !quantity(self).isGreaterThan(quantity('64Ti'))
                  keepDaily:
                    description: keepDaily is for how many of the last days with a
                      save one checkpoint is kept. Defaults to 7.
                    format: int32
                    maximum: 30
                    minimum: 0
                    type: integer
                  keepHourly:
                    description: keepHourly is for how many of the last hours with
                      a save one checkpoint is kept. Defaults to 24.
                    format: int32
                    maximum: 48
                    minimum: 0
                    type: integer
                  keepLast:
                    description: keepLast is how many of the newest checkpoints are
                      kept. Defaults to 100.
                    format: int32
                    maximum: 200
                    minimum: 1
                    type: integer
                type: object
              idleTTLSeconds:
                description: |-
                  idleTTLSeconds deletes the workspace once it has been unused for so long: since status.lastUsedAt, or since this
                  object became ready if that is later. Its files are retained, unless it is temporary. It is kept while a
                  MountBinding or a fork needs it, or anything is not saved; the condition Ready says why. Setting it needs the verb
                  delete.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              image:
                description: |-
                  image is an OCI image. The first mount pins its digest. The reference may change to that digest under another
                  repository, as when the registry has moved: the next mount then pulls it from there. For that, it may also be set
                  beside snapshot or fork.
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
              pins:
                description: |-
                  pins are checkpoints that are kept until they are removed from this list. Together with the checkpoints that forks
                  start from, they must fit history.budget, and be at most 16. status.pins shows the results.
                items:
                  description: Pin asks for a checkpoint to be kept.
                  properties:
                    checkpoint:
                      description: checkpoint is the number of a kept checkpoint.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                    digest:
                      description: digest makes the pin fail unless the checkpoint
                        has this digest.
                      maxLength: 71
                      minLength: 71
                      pattern: ^sha256:[0-9a-f]{64}$
                      type: string
                  required:
                  - checkpoint
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - checkpoint
                x-kubernetes-list-type: map
              policy:
                default: default
                description: |-
                  policy is the name of the MountPolicy. The requester needs the RBAC verb "use" on it in this namespace, or the verb
                  "delegate" from a ClusterRoleBinding. For the policy "default", "use" must come from a ClusterRoleBinding too.
                maxLength: 253
                minLength: 1
                type: string
              revision:
                description: |-
                  revision is the branch or tag that git.commit was resolved from. A MountBinding's template with the same revision
                  continues the workspace.
                maxLength: 256
                minLength: 1
                type: string
              rewind:
                description: |-
                  rewind asks for the content of an earlier checkpoint, or promotes a fork. A request that the object is created with
                  is never carried out.
                properties:
                  cancel:
                    description: cancel withdraws the request. It then ends with the
                      reason RequestCanceled, unless it has ended already.
                    type: boolean
                  checkpoint:
                    description: checkpoint is the number of a kept checkpoint.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest makes the rewind fail unless the checkpoint
                      has this digest.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
                  fork:
                    description: |-
                      fork makes the request a promotion: checkpoint and digest then belong to the Workspace with this name. That must be a
                      fork of this workspace, or have the same status.parent. Its files replace this workspace's, and none are merged.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  request:
                    description: request must be higher than status.rewind.request.
                      The rewind has ended once that is at least as high.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                required:
                - checkpoint
                - request
                type: object
                x-kubernetes-validations:
                - message: 'a request can only be canceled: raise its number'
                  rule: 'self.request != oldSelf.request || self.checkpoint == oldSelf.checkpoint
                    && (has(self.digest) ? self.digest : "") == (has(oldSelf.digest)
                    ? oldSelf.digest : "") && (has(self.fork) ? self.fork : "") ==
                    (has(oldSelf.fork) ? oldSelf.fork : "") && (has(self.cancel) &&
                    self.cancel || !has(oldSelf.cancel) || !oldSelf.cancel)'
              saveIntervalSeconds:
                description: saveIntervalSeconds is the time between saves while the
                  workspace is mounted and has changes. Defaults to 300.
                format: int32
                maximum: 2147483647
                minimum: 5
                type: integer
              saveNote:
                description: saveNote becomes the note of the checkpoint that saveRequest
                  results in. Set or remove it with each request.
                maxLength: 200
                minLength: 1
                pattern: ^[^\x00-\x1f\x7f-\x9f]*$
                type: string
                x-kubernetes-validations:
                - message: must have at most 200 bytes
                  rule: size(bytes(self)) <= 200
              saveRequest:
                description: saveRequest asks for a save when it is raised. The save
                  has ended once status.saveRequest is at least as high.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              size:
                description: |-
                  size limits the changes, from 16Mi to 4Ti, and counts three times against the policy's limits.stored, besides
                  history.budget. It has the same default as a mount's copyOnWrite.size, and may grow, also while it is mounted.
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
                      name is the name of a MountSnapshot in this namespace. The copy is mounted once that is ready. The policy must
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
                      secretName names a Secret with credentials for a Git base, which is needed only if the snapshot does not hold
                      that, or if it is damaged. Defaults to the Secret in the snapshot's status.base.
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
                  takeover is the value of status.writer if that writer's node is lost. The next Pod then continues from the last
                  save, although the writer has not released the workspace. That is not needed if the writer's Node is deleted, has
                  the taint node.kubernetes.io/out-of-service, or has lost its disk.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
                x-kubernetes-validations:
                - message: 'must name a writer: to continue without damaged files,
                    set acceptDamage'
                  rule: '!self.startsWith(''damaged-'')'
              temporary:
                description: temporary purges the files when the workspace is deleted,
                  and gives idleTTLSeconds the default of a day.
                type: boolean
              user:
                description: user is the user that a service acts for, and the value
                  of $(user). Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
            type: object
            x-kubernetes-validations:
            - fieldPath: .image
              message: 'a workspace has at most one base: beside snapshot or fork,
                image can only name their digest under another repository'
              rule: '!has(self.image) || !has(self.git) && (!has(self.snapshot) &&
                !has(self.fork) || self.image.reference.contains(''@''))'
            - message: 'the base cannot change: create another Workspace'
              rule: has(self.git) == has(oldSelf.git) && (has(self.image) == has(oldSelf.image)
                || has(self.image) && (has(self.snapshot) || has(self.fork))) && has(self.snapshot)
                == has(oldSelf.snapshot) && has(self.fork) == has(oldSelf.fork)
            - fieldPath: .temporary
              message: 'cannot change: to keep a temporary workspace, take a snapshot
                of it'
              rule: (has(self.temporary) && self.temporary) == (has(oldSelf.temporary)
                && oldSelf.temporary)
            - fieldPath: .user
              message: 'the user cannot change: start another Workspace from a snapshot'
              rule: 'has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user
                : !has(oldSelf.user)'
            - message: git.url and image.reference must not have variables, because
                the base is the same in every Pod
              rule: (!has(self.git) || !self.git.url.contains('$(')) && (!has(self.image)
                || !self.image.reference.contains('$('))
            - fieldPath: .abandon
              message: cannot be withdrawn
              rule: '!has(oldSelf.abandon) || has(self.abandon) && self.abandon ==
                oldSelf.abandon'
            - message: at most one of the fields in [git snapshot fork] may be set
              rule: (has(self.git)?1:0)+(has(self.snapshot)?1:0)+(has(self.fork)?1:0)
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
                message: waiting for the workspace controller, which runs if the chart
                  has controller.enabled, copyOnWrite.enabled, and store.url or sharedVolume.claimName,
                  and serves this namespace
                reason: WaitingForController
                status: Unknown
                type: Ready
            description: status shows which Pod has the workspace, and what is stored.
            minProperties: 1
            properties:
              abandoned:
                description: 'abandoned is true once spec.abandon has taken effect:
                  no node has opened the workspace, and none can.'
                type: boolean
              adopted:
                description: adopted is true if the data is that of an earlier object.
                type: boolean
              base:
                description: base is what the changes apply to.
                properties:
                  empty:
                    description: empty is the base of a scratch directory.
                    type: object
                  git:
                    description: |-
                      git is a commit. It has no branch, because the snapshot has the copy's branches. Once a node has mounted it, its url
                      is the one that has served the commit.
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
                    description: image is an image. Once a node has mounted it, its
                      repository is the one that has served the digest.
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
                      if that is not the one in image.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  stored:
                    description: stored is true if the store has the files of git.
                      A mount then needs neither the Git server nor a Secret.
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
              baseBytes:
                description: |-
                  baseBytes is what a Git base counts against limits.stored: its size once it is stored, and until then the room that
                  is reserved for it.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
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
              checkpoint:
                description: checkpoint is the newest checkpoint. `node-mounts checkpoints`
                  lists all of them.
                properties:
                  addedBytes:
                    description: addedBytes is what its save has added to the store.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest identifies the content.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
                  note:
                    description: note is the spec.saveNote of the request that has
                      made it.
                    maxLength: 200
                    minLength: 1
                    pattern: ^[^\x00-\x1f\x7f-\x9f]*$
                    type: string
                  number:
                    description: number names the checkpoint. Numbers rise, with gaps,
                      and can recur after a purge or the restore of a backup.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  promotedFrom:
                    description: promotedFrom is set if a promotion has made it, and
                      is the name of the fork whose content it has.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  rewoundTo:
                    description: rewoundTo is set if a rewind has made it, and is
                      the number of the checkpoint whose content it has.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  savedAt:
                    description: savedAt is the time of the save, or of the rewind.
                    format: date-time
                    type: string
                required:
                - digest
                - number
                - savedAt
                type: object
              conditions:
                description: |-
                  conditions has Ready, which is true if the workspace has its size and can be mounted; Saved, which is false while
                  saves fail or are overdue, and unknown while one is awaited or the node has no ready agent; after a
                  takeover, ChangesLost; Damaged while some stored data cannot be read; and MountFailed from a failed mount until the
                  next successful one.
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
              dropHistory:
                description: dropHistory is the result of the last spec.dropHistory
                  that has ended.
                properties:
                  message:
                    description: message describes the result.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  reason:
                    description: reason is Completed, or why the request has failed.
                      A failure is final.
                    maxLength: 64
                    minLength: 1
                    type: string
                  request:
                    description: request is the number of the request.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                required:
                - reason
                - request
                type: object
              droppedCheckpoints:
                description: droppedCheckpoints is set once the history has exceeded
                  its budget.
                properties:
                  count:
                    description: count is how many there have been in all.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  lastDroppedAt:
                    description: lastDroppedAt is the time of the last such drop.
                    format: date-time
                    type: string
                required:
                - count
                - lastDroppedAt
                type: object
              forks:
                description: |-
                  forks are the names of the forks whose parent this workspace is. While there are any, their checkpoints stay, and
                  its purge and its idle TTL wait.
                items:
                  description: Text is a short string that only a controller writes.
                  maxLength: 1024
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
                x-kubernetes-list-type: atomic
              git:
                description: |-
                  git has the commit, the branch and the depth of adopted data, if they are not those of spec.git, as when
                  spec.revision has moved since. Mounts use these.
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
              historyBytes:
                description: |-
                  historyBytes is what the history counts against limits.stored: the budget that the policy has allowed, or more until
                  the history has shrunk to a lowered budget.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              imageDigest:
                description: imageDigest is the digest that the base image had at
                  the first mount.
                maxLength: 1024
                minLength: 1
                type: string
              inodes:
                description: inodes is how many files, directories and symlinks the
                  changes had at the last save, and how many they can have.
                properties:
                  summary:
                    description: summary is used as a percentage of total, such as
                      "42%".
                    maxLength: 1024
                    minLength: 1
                    type: string
                  total:
                    description: total is the number of all inodes.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  used:
                    description: used includes a few that the filesystem needs itself.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                required:
                - summary
                - total
                - used
                type: object
              keptCheckpoints:
                description: keptCheckpoints is the number of checkpoints in the history.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              lastUsedAt:
                description: |-
                  lastUsedAt is when the workspace was last mounted or unmounted, or got a checkpoint. While podName is set, it is
                  in use although this time may be old. Reading it through a MountExport or a MountSnapshot does not count.
                format: date-time
                type: string
              lostRecord:
                description: |-
                  lostRecord is "record-NUMBER" if the store once had that record, but now has only older ones, as after the restore
                  of a backup.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
              nodeName:
                description: nodeName is the node of the Pod in podName.
                maxLength: 1024
                minLength: 1
                type: string
              nodeUID:
                description: |-
                  nodeUID is the UID of the Node that has the writer's copy. It is unset once that Node was deleted or its agent
                  lacks the copy, so a replacement with the same name does not end a takeover.
                maxLength: 1024
                minLength: 1
                type: string
              objectUID:
                description: |-
                  objectUID is the UID of the object that the controller has given storeID to. A status with another object's UID,
                  as from a backup, is ignored.
                maxLength: 64
                minLength: 1
                type: string
              omitted:
                description: omitted describes what the last save could not store,
                  such as devices.
                maxLength: 1024
                minLength: 1
                type: string
              parent:
                description: parent is set for a fork. Its base and its snapshot are
                  those of the parent.
                properties:
                  checkpoint:
                    description: checkpoint is the number of the checkpoint.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  diskBytes:
                    description: diskBytes is the most that the checkpoint takes on
                      a node, and counts against limits.nodeDisk.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  name:
                    description: name is that of the Workspace which stores the checkpoint.
                      That may have been deleted since.
                    maxLength: 1024
                    minLength: 1
                    type: string
                required:
                - checkpoint
                - name
                type: object
              pins:
                description: pins lists the checkpoints that a user has pinned, and
                  the entries of spec.pins that are refused.
                items:
                  description: PinStatus is the result of a [Pin].
                  properties:
                    adopted:
                      description: |-
                        adopted is true if an earlier Workspace has pinned the checkpoint, and spec.pins has never listed it. To unpin the
                        checkpoint, add it there, wait until this field is unset, and remove it.
                      type: boolean
                    checkpoint:
                      description: checkpoint is the number of a kept checkpoint.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                    digest:
                      description: digest makes the pin fail unless the checkpoint
                        has this digest.
                      maxLength: 71
                      minLength: 71
                      pattern: ^sha256:[0-9a-f]{64}$
                      type: string
                    message:
                      description: message describes a refusal.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    reason:
                      description: reason is Pinned, or why the pin is refused. A
                        refusal is final until the entry is removed from spec.pins.
                      maxLength: 64
                      minLength: 1
                      type: string
                  required:
                  - checkpoint
                  - reason
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-type: atomic
              podName:
                description: podName is the Pod that has the workspace, until its
                  final save is stored.
                maxLength: 1024
                minLength: 1
                type: string
              podUID:
                description: podUID is the UID of that Pod.
                maxLength: 1024
                minLength: 1
                type: string
              record:
                description: |-
                  record is the number of the latest record in the store, once the workspace was opened or saved. After
                  lostRecord, it stays until the next mount.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              recovered:
                description: |-
                  recovered lists the changes that writers have stored after a takeover. To get at them, take a MountSnapshot
                  with spec.workspace.recovered, and mount that.
                items:
                  description: RecoveredChanges is the whole workspace as a writer
                    had it when it noticed a takeover.
                  properties:
                    bytes:
                      description: bytes is the size of the changes in the store.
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
                      description: writer is the writer's ID, for a MountSnapshot's
                        spec.workspace.recovered and for spec.discard.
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
              rewind:
                description: rewind is the result of the last spec.rewind that has
                  ended.
                properties:
                  checkpoint:
                    description: checkpoint is the one that the rewind has added.
                    properties:
                      addedBytes:
                        description: addedBytes is what its save has added to the
                          store.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      digest:
                        description: digest identifies the content.
                        maxLength: 71
                        minLength: 71
                        pattern: ^sha256:[0-9a-f]{64}$
                        type: string
                      note:
                        description: note is the spec.saveNote of the request that
                          has made it.
                        maxLength: 200
                        minLength: 1
                        pattern: ^[^\x00-\x1f\x7f-\x9f]*$
                        type: string
                      number:
                        description: number names the checkpoint. Numbers rise, with
                          gaps, and can recur after a purge or the restore of a backup.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      promotedFrom:
                        description: promotedFrom is set if a promotion has made it,
                          and is the name of the fork whose content it has.
                        maxLength: 1024
                        minLength: 1
                        type: string
                      rewoundTo:
                        description: rewoundTo is set if a rewind has made it, and
                          is the number of the checkpoint whose content it has.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      savedAt:
                        description: savedAt is the time of the save, or of the rewind.
                        format: date-time
                        type: string
                    required:
                    - digest
                    - number
                    - savedAt
                    type: object
                  message:
                    description: message describes the result.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  previous:
                    description: previous is the state before the rewind. A rewind
                      to it undoes this one.
                    properties:
                      addedBytes:
                        description: addedBytes is what its save has added to the
                          store.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      digest:
                        description: digest identifies the content.
                        maxLength: 71
                        minLength: 71
                        pattern: ^sha256:[0-9a-f]{64}$
                        type: string
                      note:
                        description: note is the spec.saveNote of the request that
                          has made it.
                        maxLength: 200
                        minLength: 1
                        pattern: ^[^\x00-\x1f\x7f-\x9f]*$
                        type: string
                      number:
                        description: number names the checkpoint. Numbers rise, with
                          gaps, and can recur after a purge or the restore of a backup.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      promotedFrom:
                        description: promotedFrom is set if a promotion has made it,
                          and is the name of the fork whose content it has.
                        maxLength: 1024
                        minLength: 1
                        type: string
                      rewoundTo:
                        description: rewoundTo is set if a rewind has made it, and
                          is the number of the checkpoint whose content it has.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      savedAt:
                        description: savedAt is the time of the save, or of the rewind.
                        format: date-time
                        type: string
                    required:
                    - digest
                    - number
                    - savedAt
                    type: object
                  reason:
                    description: reason is Completed, or why the request has failed.
                      A failure is final.
                    maxLength: 64
                    minLength: 1
                    type: string
                  request:
                    description: request is the number of the request.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                required:
                - reason
                - request
                type: object
              saveRequest:
                description: saveRequest is the last spec.saveRequest that has ended.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              saveRequestCheckpoint:
                description: |-
                  saveRequestCheckpoint is the checkpoint that has the state at saveRequest. It is unset if that save has failed, or
                  if the workspace has no checkpoint and needs a mount for its first one, because the store lacks its base.
                properties:
                  addedBytes:
                    description: addedBytes is what its save has added to the store.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest identifies the content.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
                  note:
                    description: note is the spec.saveNote of the request that has
                      made it.
                    maxLength: 200
                    minLength: 1
                    pattern: ^[^\x00-\x1f\x7f-\x9f]*$
                    type: string
                  number:
                    description: number names the checkpoint. Numbers rise, with gaps,
                      and can recur after a purge or the restore of a backup.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  promotedFrom:
                    description: promotedFrom is set if a promotion has made it, and
                      is the name of the fork whose content it has.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  rewoundTo:
                    description: rewoundTo is set if a rewind has made it, and is
                      the number of the checkpoint whose content it has.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  savedAt:
                    description: savedAt is the time of the save, or of the rewind.
                    format: date-time
                    type: string
                required:
                - digest
                - number
                - savedAt
                type: object
              saveRequestError:
                description: saveRequestError is why the save for saveRequest has
                  failed. It is unset if the save is stored.
                maxLength: 1024
                minLength: 1
                type: string
              savedAt:
                description: savedAt is the time of the last save. Nothing is saved
                  while nothing changes.
                format: date-time
                type: string
              size:
                description: size is the size that the policy has allowed. Adopted
                  data keeps its size although spec.size is smaller.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              snapshot:
                description: snapshot is the base snapshot.
                properties:
                  bytes:
                    description: bytes is the size of the snapshot's changes in the
                      store.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  diskBytes:
                    description: diskBytes is the most that they take on a node, and
                      counts against limits.nodeDisk.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  ref:
                    description: ref identifies the MountSnapshot, as "NAME@ID@DIGEST".
                    maxLength: 1024
                    minLength: 1
                    type: string
                  shared:
                    description: shared is true if the snapshot is another user's.
                      The policy of each mount must then list it in snapshotNames.
                    type: boolean
                required:
                - ref
                type: object
              store:
                description: store is the store that this status describes.
                minProperties: 1
                properties:
                  generation:
                    description: |-
                      generation is the chart value store.generation, which an administrator raises after replacing the store. It changes
                      here once the workspace continues in the new store.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  name:
                    description: name is the location of its bucket, or the name of
                      its PersistentVolumeClaim.
                    maxLength: 1024
                    minLength: 1
                    type: string
                type: object
              storeID:
                description: storeID names the directory in the store. It stays the
                  same when a later object adopts the data.
                maxLength: 64
                minLength: 1
                pattern: ^[a-z0-9-]+$
                type: string
              takeover:
                description: takeover is the writer whose unsaved changes the next
                  Pod may lose, or the damage whose files it may leave out.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
              target:
                description: target is where a Pod has last mounted the workspace.
                  Clients use it as the default target of a fork.
                maxLength: 1024
                minLength: 1
                type: string
              totalBytes:
                description: totalBytes estimates the size of a long save or restore
                  that is in progress.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              used:
                description: used is how much of size the changes took at the last
                  save.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              writer:
                description: writer is the ID of the workspace's copy on that node.
                  Set spec.takeover to it if the node is lost.
                maxLength: 64
                minLength: 1
                pattern: ^\w[\w.-]*$
                type: string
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
        - fieldPath: .spec.size
          message: a workspace cannot shrink below status.size
          rule: '!has(self.spec.size) || has(oldSelf.spec.size) && oldSelf.spec.size
            == self.spec.size || !has(self.status) || !has(self.status.size) || !self.spec.size.matches(r''^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$'')
            || !self.status.size.matches(r''^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$'')
            || !quantity(self.spec.size).isLessThan(quantity(self.status.size))'
        - fieldPath: .spec.image
          message: 'the base cannot change: to move it, write REPOSITORY@DIGEST with
            the digest in status.imageDigest; otherwise create another Workspace'
          rule: '!has(self.spec.image) || self.spec.image.reference in [oldSelf.spec.?image.?reference.orValue(""),
            oldSelf.?status.?base.?image.?reference.orValue("")] || (oldSelf.?status.?imageDigest.hasValue()
            ? self.spec.image.reference.endsWith(''@'' + oldSelf.status.imageDigest)
            : has(oldSelf.spec.image) ? self.spec.image.reference.contains(''@'')
            && self.spec.image.reference.find(''@.*'') == oldSelf.spec.image.reference.find(''@.*'')
            : !oldSelf.?status.?base.hasValue())'
    selectableFields:
    - jsonPath: .spec.user
    - jsonPath: .spec.author.name
    served: true
    storage: true
    subresources:
      status: {}
