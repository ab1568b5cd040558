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
          Workspace is a writable directory that outlives its Pod. Its changes are saved to the store, and restored in the next
          Pod that mounts it, on any node. Only one Pod can mount a workspace at a time, and deletion waits until the workspace
          is unmounted. Unless the workspace is temporary, its files are retained after deletion, and a new Workspace with the
          same name and owner adopts them.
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
                  abandon permanently prevents mounts of a workspace that no node has opened yet. Its value must be the Workspace's
                  UID. The controller sets it before replacing a Workspace that does not match a MountBinding's template.
                maxLength: 64
                minLength: 1
                type: string
              acceptDamage:
                description: |-
                  acceptDamage lets the next Pod resume without the damaged files. Set it to the value "damaged-NUMBER" from the
                  Damaged condition. Accepting damage deletes nothing.
                maxLength: 64
                minLength: 1
                pattern: ^damaged-[0-9]+$
                type: string
              acceptLoss:
                description: |-
                  acceptLoss acknowledges lost changes, and clears the ChangesLost condition. Add the value that the condition
                  names, which is a writer ID or status.lostRecord. Accepting a loss deletes nothing.
                items:
                  description: |-
                    WriterID identifies a writer, which is the copy of a workspace on one node. Some fields also accept "damaged-NUMBER",
                    which identifies damaged data, or "record-NUMBER", which identifies a rollback of the store.
                  maxLength: 64
                  minLength: 1
                  pattern: ^\w[\w.-]*$
                  type: string
                maxItems: 64
                type: array
                x-kubernetes-list-type: set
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
              discard:
                description: |-
                  discard deletes recovered changes. List the writer IDs from status.recovered. Changes that a listed writer stores
                  later are deleted too.
                items:
                  description: |-
                    WriterID identifies a writer, which is the copy of a workspace on one node. Some fields also accept "damaged-NUMBER",
                    which identifies damaged data, or "record-NUMBER", which identifies a rollback of the store.
                  maxLength: 64
                  minLength: 1
                  pattern: ^\w[\w.-]*$
                  type: string
                maxItems: 64
                type: array
                x-kubernetes-list-type: set
              dropHistory:
                description: |-
                  dropHistory permanently deletes older checkpoints. A request that is already set when the Workspace is created is
                  never carried out.
                properties:
                  before:
                    description: before is the number of the oldest checkpoint to
                      keep. By default only the newest checkpoint is kept.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest is optional. It must match the digest of the
                      oldest checkpoint to keep, or the request fails.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
                  request:
                    description: |-
                      request starts the deletion when it is set higher than status.dropHistory.request. The deletion is finished when
                      status.dropHistory.request reaches this number.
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
                  fork is the checkpoint of another Workspace to start from. The checkpoint is kept until the fork is purged. The
                  size defaults to the size of the other Workspace.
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
                x-kubernetes-validations:
                - message: 'the base cannot change: create another Workspace'
                  rule: self == oldSelf
              fromTemplate:
                description: |-
                  fromTemplate is true if the controller created the Workspace from a MountBinding's template. Until a node opens
                  such a workspace, a later template can also reduce its size, or move it to another commit of the same revision.
                type: boolean
              git:
                description: |-
                  git is the Git commit to start from. The commit is stored after the first mount, and the workspace then needs
                  neither the Git server nor the Secret. If the repository moves, url and secretName may be changed; the next mount
                  then fetches the commit from the new url.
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
                    - message: must be the name of an object, with lower-case letters,
                        digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                      rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                        && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                  url:
                    description: url is https://HOST/PATH, ssh://USER@HOST/PATH or
                      USER@HOST:PATH.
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
                  message: 'must not have credentials, not even a user name: put them
                    into a Secret, and set secretName'
                  rule: '!self.url.matches(''^https://[^/]*@'')'
                - fieldPath: .url
                  message: must be https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH
                  rule: self.url.matches(r'^((https://|ssh://[\w.-]+@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|[\w.-]+@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                - fieldPath: .url
                  message: 'must name a host, without credentials: a DNS name, an
                    IPv4 address, or an IPv6 address in brackets'
                  rule: self.url.matches(r'^(https://|(ssh://)?\w[\w.-]{0,63}@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                    && !self.url.matches(r'^(https://|(ssh://)?[\w.-]+@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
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
                      budget limits the storage that older checkpoints may use, and counts against the policy's limits.stored. When the
                      history exceeds the budget, some checkpoints are deleted and counted in status.droppedCheckpoints. Defaults to
                      four times the workspace's size. The budget cannot be lowered below the size of the pinned checkpoints. Removing
                      the field keeps the current budget.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: must be from 1Mi to 64Ti, in Mi, Gi, Ti, M, G or T
                        without a B, such as 500Mi or 1.5Gi
                      rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('1Mi'))
                        && !quantity(self).isGreaterThan(quantity('64Ti'))
                  keepDaily:
                    description: keepDaily keeps one checkpoint per day for this many
                      recent days, counting only days with a save. Defaults to 7.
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
              homeOf:
                description: |-
                  homeOf is set by the controller in the workspace that keeps a sandbox's $HOME, and names that sandbox's workdir. The
                  workspace has no idle TTL of its own. It is deleted after the workdir, and is purged with it.
                maxLength: 253
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'must be the name of an object: lower-case letters, digits,
                    ''-'' and ''.'''
                  rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
              idleTTLSeconds:
                description: |-
                  idleTTLSeconds deletes the workspace after it has been unused for this long. The time counts from
                  status.lastUsedAt, or from when the Workspace became ready, whichever is later. The files are retained unless the
                  workspace is temporary. A workspace does not expire while a MountBinding or a fork needs it, or while changes are
                  unsaved; the Ready condition explains the delay. Setting this field requires permission to delete the Workspace.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              image:
                description: |-
                  image is the OCI image to start from. The first mount pins its digest. If the image moves, change the reference
                  to the same digest in the new repository, and the next mount pulls from there. To relocate an inherited image in
                  this way, image may be set together with snapshot or fork.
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
                  pins lists checkpoints that are protected from pruning. At most 16 checkpoints can be pinned, including the
                  checkpoints that forks start from, and together they must fit history.budget. status.pins shows the results.
                items:
                  description: Pin protects a checkpoint from being pruned.
                  properties:
                    checkpoint:
                      description: checkpoint is the number of a checkpoint in the
                        workspace's history.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                    digest:
                      description: digest is optional. It must match the checkpoint's
                        digest, or the pin is refused.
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
                  reuses the workspace.
                maxLength: 256
                minLength: 1
                type: string
              rewind:
                description: |-
                  rewind restores the files of an earlier checkpoint, or promotes a fork. A request that is already set when the
                  Workspace is created is never carried out.
                properties:
                  cancel:
                    description: cancel withdraws the request. If the rewind is not
                      finished yet, it ends with the reason RequestCanceled.
                    type: boolean
                  checkpoint:
                    description: checkpoint is the number of the checkpoint to restore.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  digest:
                    description: digest is optional. It must match the checkpoint's
                      digest, or the rewind fails.
                    maxLength: 71
                    minLength: 71
                    pattern: ^sha256:[0-9a-f]{64}$
                    type: string
                  dryRunRequest:
                    description: |-
                      dryRunRequest makes the promotion a dry run if it equals request. That saves this workspace and checks the
                      promotion, but replaces no file. Unless the promotion is refused, it ends with the reason DryRun.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  forceRequest:
                    description: |-
                      forceRequest forces the promotion if it equals request. The fork is then promoted even if this workspace has
                      changed since the fork started, or since the fork's last promotion. Otherwise such a promotion ends with the
                      reason ParentChanged. It is a number, so that a later merge patch does not inherit it.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  fork:
                    description: |-
                      fork names a Workspace to promote: its files replace this workspace's files, without merging. It must be a fork
                      of this workspace, or share this workspace's status.parent. If fork is set, checkpoint and digest refer to the
                      fork's history.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  overwriteIgnoredRequest:
                    description: |-
                      overwriteIgnoredRequest lets the promotion drop this workspace's changes to files that Git ignores, if it equals
                      request. Other changes still refuse the promotion.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  request:
                    description: |-
                      request starts a rewind when it is set higher than status.rewind.request. The rewind is finished when
                      status.rewind.request reaches this number.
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
                    (has(oldSelf.fork) ? oldSelf.fork : "") && (has(self.forceRequest)
                    ? self.forceRequest : 0) == (has(oldSelf.forceRequest) ? oldSelf.forceRequest
                    : 0) && self.?overwriteIgnoredRequest.orValue(0) == oldSelf.?overwriteIgnoredRequest.orValue(0)
                    && (has(self.dryRunRequest) ? self.dryRunRequest : 0) == (has(oldSelf.dryRunRequest)
                    ? oldSelf.dryRunRequest : 0) && (has(self.cancel) && self.cancel
                    || !has(oldSelf.cancel) || !oldSelf.cancel)'
              saveIntervalSeconds:
                description: |-
                  saveIntervalSeconds is the time between saves while the workspace is mounted and has changes. Defaults to 60, or
                  up to 300 after a slow save.
                format: int32
                maximum: 2147483647
                minimum: 5
                type: integer
              saveNote:
                description: |-
                  saveNote becomes the note of the checkpoint that saveRequest results in. Set it together with saveRequest. The
                  workspace controller removes it when the save has ended, because other users of the namespace can read it.
                maxLength: 200
                minLength: 1
                pattern: ^[^\x00-\x1f\x7f-\x9f]*$
                type: string
                x-kubernetes-validations:
                - message: must have at most 200 bytes
                  rule: size(bytes(self)) <= 200
              saveRequest:
                description: |-
                  saveRequest is a counter. Increase it to request a save. The save is finished when status.saveRequest reaches
                  this number, and status.saveRequestError then reports any failure.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              size:
                description: |-
                  size is the space for changes to the base, from 16Mi to 4Ti. Defaults to the smaller of 4Gi and the policy rule's
                  maxSize, or to the size of the workspace that a snapshot or fork was taken from. The size can be increased, even
                  while the workspace is mounted. Three times the size, plus history.budget, counts against the policy's
                  limits.stored.
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or T without
                    a B, such as 500Mi or 1.5Gi
                  rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') && !quantity(self).isLessThan(quantity('16Mi'))
                    && !quantity(self).isGreaterThan(quantity('4Ti'))
              snapshot:
                description: snapshot is the MountSnapshot to start from. The snapshot
                  may be deleted once the workspace is ready.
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
                  takeover releases a workspace whose node is lost. Set it to the value of status.writer. The next Pod then resumes
                  from the last save, without the lost node's unsaved changes. The field is not needed if the Node is deleted, is
                  tainted with node.kubernetes.io/out-of-service, or has lost its disk.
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
                  and makes idleTTLSeconds default to one day.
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
            - fieldPath: .homeOf
              message: cannot change
              rule: 'has(self.homeOf) ? has(oldSelf.homeOf) && self.homeOf == oldSelf.homeOf
                : !has(oldSelf.homeOf)'
            - fieldPath: .abandon
              message: cannot be withdrawn
              rule: '!has(oldSelf.abandon) || has(self.abandon) && self.abandon ==
                oldSelf.abandon'
            - fieldPath: .temporary
              message: 'a persistent fork cannot be temporary: omit one of the two'
              rule: '!self.?temporary.orValue(false) || !self.?fork.?persistent.orValue(false)'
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
            description: status shows which Pod mounts the workspace, and what is
              stored.
            minProperties: 1
            properties:
              abandoned:
                description: 'abandoned is true once spec.abandon has taken effect:
                  no node has opened the workspace, and none can.'
                type: boolean
              adopted:
                description: adopted is true if the workspace took over the retained
                  data of an earlier Workspace.
                type: boolean
              base:
                description: base is the source that the workspace's changes apply
                  to.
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
              baseBytes:
                description: |-
                  baseBytes is the space that a Git base counts against limits.stored. It is a reservation until the base is
                  stored, and the actual size afterwards.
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
                  lists the whole history.
                properties:
                  addedBytes:
                    description: addedBytes is the number of bytes that the checkpoint
                      added to the store.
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
                  number:
                    description: |-
                      number identifies the checkpoint. Numbers increase, with gaps. A number can be reused after the workspace is
                      purged or a backup is restored.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  promotedFrom:
                    description: promotedFrom is set if promoting a fork created this
                      checkpoint. It is the name of the fork.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  rewoundTo:
                    description: |-
                      rewoundTo is set if a rewind created this checkpoint. It is the number of the checkpoint whose files were
                      restored.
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
                  conditions describes the workspace's health. Ready is true if the size is allocated and the workspace can be
                  mounted. Saved is false while saves fail or are overdue, and unknown while a save is pending or the node's agent
                  is not ready. ChangesLost appears after a takeover or a rollback of the store. Damaged appears while some stored
                  data cannot be read. MountFailed appears after a failed mount, until a mount succeeds. DuplicateData appears
                  while the store has another directory for the workspace's name and owner, as after a late restore.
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
                    description: count is the total number of checkpoints that were
                      dropped to fit the budget.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  lastDroppedAt:
                    description: lastDroppedAt is when a checkpoint was last dropped
                      to fit the budget.
                    format: date-time
                    type: string
                required:
                - count
                - lastDroppedAt
                type: object
              forks:
                description: |-
                  forks lists the forks whose parent is this workspace. While forks exist, the checkpoints that they start from are
                  kept, and this workspace neither expires nor is purged.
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
                  git is the commit, branch and depth of adopted data. It is set only if they differ from spec.git, for example
                  because spec.revision has moved. Mounts then use these values.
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
                    - message: must be the name of an object, with lower-case letters,
                        digits, '-', '.', $(user), $(namespace) and $(metadata.labels['KEY'])
                      rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                        && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                  url:
                    description: url is https://HOST/PATH, ssh://USER@HOST/PATH or
                      USER@HOST:PATH.
                    maxLength: 2048
                    minLength: 1
                    type: string
                required:
                - commit
                - url
                type: object
                x-kubernetes-validations:
                - fieldPath: .url
                  message: 'must not have credentials, not even a user name: put them
                    into a Secret, and set secretName'
                  rule: '!self.url.matches(''^https://[^/]*@'')'
                - fieldPath: .url
                  message: must be https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH
                  rule: self.url.matches(r'^((https://|ssh://[\w.-]+@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|[\w.-]+@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                - fieldPath: .url
                  message: 'must name a host, without credentials: a DNS name, an
                    IPv4 address, or an IPv6 address in brackets'
                  rule: self.url.matches(r'^(https://|(ssh://)?\w[\w.-]{0,63}@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                    && !self.url.matches(r'^(https://|(ssh://)?[\w.-]+@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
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
                  historyBytes is the space that the history counts against limits.stored. It equals the budget that the policy
                  allowed. After the budget is lowered, it stays higher until the history shrinks.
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
                description: inodes reports the number of files, directories and symlinks
                  in the changes at the last save, and the limit.
                properties:
                  summary:
                    description: summary is the percentage of inodes in use, such
                      as "42%".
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
                    description: used is the number of inodes in use, including a
                      few that the filesystem itself needs.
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
              lastNodeName:
                description: |-
                  lastNodeName is the node that has last mounted the workspace, and so probably has its files in a cache. Until a
                  fork is mounted, it is the node of the workspace that was forked. Clients prefer that node for the next Pod.
                maxLength: 1024
                minLength: 1
                type: string
              lastUsedAt:
                description: |-
                  lastUsedAt is the time of the last mount, unmount or checkpoint. While podName is set, the workspace is in use
                  even if this time is old. Exports and snapshots do not count as use.
                format: date-time
                type: string
              lostRecord:
                description: |-
                  lostRecord is set to "record-NUMBER" if that record disappeared from the store and only older records remain, for
                  example after a backup was restored.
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
                  nodeUID is the UID of the Node that holds the workspace's writable copy. It is cleared when the Node is deleted
                  or its agent no longer finds the copy, so that a new Node with the same name does not cancel a takeover.
                maxLength: 1024
                minLength: 1
                type: string
              objectUID:
                description: |-
                  objectUID is the UID of the object for which this status was written. A status with another object's UID, such as
                  a status restored from a backup, is ignored.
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
                description: parent is the checkpoint that a fork builds on. A fork
                  inherits base and snapshot from its parent.
                properties:
                  checkpoint:
                    description: checkpoint is the number of the checkpoint.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  diskBytes:
                    description: |-
                      diskBytes is the maximum disk space that the checkpoint uses on a node. It counts against the policy's
                      limits.nodeDisk.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  name:
                    description: name is the name of the Workspace that stores the
                      checkpoint. The Workspace may no longer exist.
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
                  description: PinStatus reports whether a checkpoint was pinned.
                  properties:
                    adopted:
                      description: |-
                        adopted is true if the pin was inherited from an earlier Workspace, and spec.pins has never listed it. To unpin
                        the checkpoint, add it to spec.pins, wait until this field is unset, and then remove it from spec.pins.
                      type: boolean
                    checkpoint:
                      description: checkpoint is the number of a checkpoint in the
                        workspace's history.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                    digest:
                      description: digest is optional. It must match the checkpoint's
                        digest, or the pin is refused.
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
                description: podName is the Pod that mounts the workspace. It stays
                  set until the Pod's final save is stored.
                maxLength: 1024
                minLength: 1
                type: string
              podUID:
                description: podUID is the UID of the Pod in podName.
                maxLength: 1024
                minLength: 1
                type: string
              record:
                description: |-
                  record is the number of the workspace's latest metadata record in the store. It is set once the workspace is
                  opened or saved. If lostRecord is set, record keeps its value until the next mount.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              recovered:
                description: |-
                  recovered lists unsaved changes that a lost node stored when it returned after a takeover. To read the changes,
                  create a MountSnapshot with spec.workspace.recovered, and mount the snapshot.
                items:
                  description: RecoveredChanges is the complete state of a workspace
                    on a node at the time that the node noticed a takeover.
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
                  changed:
                    description: |-
                      changed counts the files and Git refs that had changed in this workspace since the promoted fork started, or since
                      its last promotion. They refuse a promotion unless it is forced. A failed comparison counts as one change. Other
                      users can read this status, so only the clients show the names.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  checkpoint:
                    description: checkpoint is the new checkpoint that the rewind
                      added.
                    properties:
                      addedBytes:
                        description: addedBytes is the number of bytes that the checkpoint
                          added to the store.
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
                      number:
                        description: |-
                          number identifies the checkpoint. Numbers increase, with gaps. A number can be reused after the workspace is
                          purged or a backup is restored.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      promotedFrom:
                        description: promotedFrom is set if promoting a fork created
                          this checkpoint. It is the name of the fork.
                        maxLength: 1024
                        minLength: 1
                        type: string
                      rewoundTo:
                        description: |-
                          rewoundTo is set if a rewind created this checkpoint. It is the number of the checkpoint whose files were
                          restored.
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
                  ignored:
                    description: |-
                      ignored counts the topmost paths of the changes that the default diff leaves out, and the changes of a root
                      filesystem that refuse no promotion. A promotion replaces those files too.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  message:
                    description: message describes the result.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  previous:
                    description: previous is the checkpoint of the state before the
                      rewind. To undo the rewind, rewind to this checkpoint.
                    properties:
                      addedBytes:
                        description: addedBytes is the number of bytes that the checkpoint
                          added to the store.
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
                      number:
                        description: |-
                          number identifies the checkpoint. Numbers increase, with gaps. A number can be reused after the workspace is
                          purged or a backup is restored.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      promotedFrom:
                        description: promotedFrom is set if promoting a fork created
                          this checkpoint. It is the name of the fork.
                        maxLength: 1024
                        minLength: 1
                        type: string
                      rewoundTo:
                        description: |-
                          rewoundTo is set if a rewind created this checkpoint. It is the number of the checkpoint whose files were
                          restored.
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
                description: saveRequest is the last spec.saveRequest that finished,
                  successfully or not.
                format: int64
                maximum: 9007199254740991
                minimum: 1
                type: integer
              saveRequestCheckpoint:
                description: |-
                  saveRequestCheckpoint is the checkpoint that contains the files as of saveRequest. It is unset if the save
                  failed. It is also unset if no checkpoint exists yet and the base is not stored; such a workspace must be mounted
                  first.
                properties:
                  addedBytes:
                    description: addedBytes is the number of bytes that the checkpoint
                      added to the store.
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
                  number:
                    description: |-
                      number identifies the checkpoint. Numbers increase, with gaps. A number can be reused after the workspace is
                      purged or a backup is restored.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  promotedFrom:
                    description: promotedFrom is set if promoting a fork created this
                      checkpoint. It is the name of the fork.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  rewoundTo:
                    description: |-
                      rewoundTo is set if a rewind created this checkpoint. It is the number of the checkpoint whose files were
                      restored.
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
                  data keeps its size even if spec.size is smaller.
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
                    description: |-
                      diskBytes is the maximum disk space that the snapshot's changes use on a node. It counts against the policy's
                      limits.nodeDisk.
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
                      generation is the chart value store.generation, which an administrator raises after replacing the store. This
                      field is updated once the workspace continues in the new store.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                  name:
                    description: name is the location of the store's bucket, or the
                      name of its PersistentVolumeClaim.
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
                description: |-
                  takeover identifies the loss that the next mount may accept: either a writer whose unsaved changes are left
                  behind, or damage whose files are left out.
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
                description: used is the space that the changes occupied at the last
                  save.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                type: string
              writer:
                description: |-
                  writer is the ID of the workspace's writable copy on the node in nodeName. Set spec.takeover to it if the node is
                  lost.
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
