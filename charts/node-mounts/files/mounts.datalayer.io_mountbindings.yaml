---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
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
          writable copy keeps its changes until it is discarded or its Pod ends. With spec.sandbox, the object is a sandbox, and
          the controller also gets and ends its Pods.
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
                      description: role names a role in the chart's controller.roles,
                        which provides temporary credentials for a bucket.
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
                      description: target is the path beneath the mount path of the
                        Pod's gateway volume.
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
                  discard lists the IDs of writable copies whose changes should be deleted. Find the IDs in status.mounts and
                  status.unmountedCopies. A mounted copy is replaced by a fresh copy with a new ID. An ID is ignored if its copy no
                  longer exists or belongs to another user.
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
                    Mount is one directory to mount. It needs a target and exactly one source: home, sharedFolder, nfs, git, bucket,
                    bridge, secret, persistentVolumeClaim, image, empty, snapshot or workspace.

                    The paths, URLs, references and names in a source may contain variables, but the name of a snapshot or a workspace
                    may not. $(metadata.labels['KEY']) is a label of the Pod, $(namespace) the object's namespace, and $(user) its user.
                    In a path, $(user) is percent-encoded: "oidc:ada" becomes "oidc%3Aada". In the name of a Secret, a
                    PersistentVolumeClaim, a bucket or a bridge, it becomes "oidc--3aada", and "ada@example.org" becomes
                    "ada--40example.org".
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
                            secretName names the Secret with the bridge's token. The Secret must carry the label
                            mounts.datalayer.io/mountable=true, or be owned by the Pod. By default the token comes from the Secret
                            "bridge-UID".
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
                          description: uid identifies the bridge at its relay.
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
                          description: role names a role in the chart's controller.roles,
                            which provides temporary credentials for the bucket.
                          maxLength: 63
                          minLength: 1
                          type: string
                        secretName:
                          description: |-
                            secretName names a Secret with credentials. The Secret must carry the label mounts.datalayer.io/mountable=true,
                            or be owned by the Pod.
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
                        copyOnWrite gives each Pod a private, writable copy of a git, image or sharedFolder source. The sources empty and
                        snapshot are always writable copies. The changes are on the node's disk until they are discarded or the Pod ends.
                        If the mount is removed, the changes return when the same user mounts the same source at the same target.
                      properties:
                        size:
                          description: |-
                            size is the space for the changes, from 16Mi to 4Ti. It is reserved on the node's disk. Defaults to the smaller
                            of 4Gi and the maxSize of the first policy rule that allows the mount. A copy of a snapshot defaults to the
                            snapshot's status.copySize. An existing copy can grow, but does not shrink.
                          maxLength: 32
                          type: string
                          x-kubernetes-validations:
                          - message: must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G
                              or T without a B, such as 500Mi or 1.5Gi
                            rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$')
                              && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))
                      type: object
                    empty:
                      description: |-
                        empty is a scratch directory on the node's disk: a writable copy that starts without files. copyOnWrite.size
                        limits it.
                      type: object
                    git:
                      description: git is a commit of a Git repository.
                      properties:
                        branch:
                          description: |-
                            branch is the branch that a writable copy starts on. Both the branch and its upstream, origin/BRANCH, point to
                            commit. If branch is omitted, HEAD is detached.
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
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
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
                        message: 'must not have credentials, not even a user name:
                          put them into a Secret, and set secretName'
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
                            home folder to the sandboxes that mount a team's home folder.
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
                      description: image mounts the files of an OCI image.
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
                      description: persistentVolumeClaim is a PersistentVolumeClaim
                        of this namespace, or a directory in it.
                      properties:
                        claimName:
                          description: claimName is the name of a PersistentVolumeClaim
                            in this namespace.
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
                      description: secret mounts the keys of a Secret as files.
                      properties:
                        defaultMode:
                          description: |-
                            defaultMode sets the permission bits of the files, such as 0440 in YAML or 288 in JSON. By default they are
                            strict enough for ssh to accept a private key.
                          format: int32
                          maximum: 511
                          minimum: 1
                          type: integer
                        name:
                          description: |-
                            name is the Secret's name. The Secret must carry the label mounts.datalayer.io/mountable=true, or be owned by the
                            Pod.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: must be the name of an object, with lower-case
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                        optional:
                          description: |-
                            optional mounts an empty directory while the Secret does not exist, unless another mount of the Pod requires the
                            Secret. A Secret that exists but is not mountable, or that names another owner, is still refused.
                          type: boolean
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
                      description: snapshot is a writable copy that starts from a
                        MountSnapshot, on that snapshot's base.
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
                              letters, digits, '-', '.', $(user), $(namespace) and
                              $(metadata.labels['KEY'])
                            rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                              && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                      required:
                      - name
                      type: object
                    target:
                      description: |-
                        target is where the mount appears, relative to the mount path of the Pod's gateway volume (such as /mnt/datalayer
                        or /home). It consists of one to three path segments, as in models/nlp/bert.
                      maxLength: 383
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: must be one to three names separated by slashes,
                          each of at most 127 letters, digits, '.', '_' and '-', and
                          not starting with '.' or '-'
                        rule: self.matches(r'^\w[\w.-]{0,126}(/\w[\w.-]{0,126}){0,2}$')
                    workspace:
                      description: 'workspace mounts a Workspace: a writable directory
                        that is saved to the store, and so outlives the Pod.'
                      properties:
                        name:
                          description: |-
                            name is the name of a Workspace in this namespace. The policy must allow a writable copy of the workspace's base
                            and size. Another user's workspace must also be listed in the policy's workspaceNames. The mount waits while
                            another Pod uses the workspace.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'must be the name of an object: lower-case letters,
                              digits, ''-'' and ''.'''
                            rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                        template:
                          description: |-
                            template creates the Workspace if it is missing, and grows it if it is too small. Until the first mount, a
                            template can also replace the base. Using a template requires permission to create, patch and delete Workspaces.
                            Without a template, the Workspace must already exist.
                          properties:
                            attempt:
                              description: |-
                                attempt is a counter. Increase it to apply an unchanged template again, for example after the Workspace was
                                deleted.
                              format: int32
                              maximum: 2147483647
                              minimum: 1
                              type: integer
                            empty:
                              description: empty requires a workspace that started
                                without files.
                              type: object
                            fork:
                              description: fork is the checkpoint of another Workspace
                                to start from.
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
                                  description: digest is optional. It must match the
                                    checkpoint's digest, or the fork fails.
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
                                  - message: 'must be the name of an object: lower-case
                                      letters, digits, ''-'' and ''.'''
                                    rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                              required:
                              - checkpoint
                              - workspace
                              type: object
                            git:
                              description: |-
                                git is the Git commit to start from. If branch or depth is omitted, it is not compared with an existing
                                workspace.
                              properties:
                                branch:
                                  description: |-
                                    branch is the branch that a writable copy starts on. Both the branch and its upstream, origin/BRANCH, point to
                                    commit. If branch is omitted, HEAD is detached.
                                  maxLength: 250
                                  minLength: 1
                                  type: string
                                  x-kubernetes-validations:
                                  - message: must be the name of a branch, such as
                                      main or fix/typo
                                    rule: size(bytes(self)) <= 250 && !self.matches(r'[\p{Cc}\pZ~^:?*\[\\]|\.\.|@\{|//|^[-/]|[./]$|(^|/)\.|\.lock(/|$)|^(HEAD|@)$')
                                commit:
                                  description: 'commit is the full ID of the commit:
                                    40 lower-case hexadecimal digits.'
                                  maxLength: 250
                                  minLength: 1
                                  type: string
                                  x-kubernetes-validations:
                                  - message: 'must be a commit ID of 40 lower-case
                                      hexadecimal digits: git ls-remote prints that
                                      of a branch or a tag'
                                    rule: self.matches('^[0-9a-f]{40}$')
                                depth:
                                  description: depth limits the history of a writable
                                    copy to this many commits, as in git clone. Defaults
                                    to all.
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
                                      letters, digits, '-', '.', $(user), $(namespace)
                                      and $(metadata.labels['KEY'])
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
                                message: 'must not have credentials, not even a user
                                  name: put them into a Secret, and set secretName'
                                rule: '!self.url.matches(''^https://[^/]*@'')'
                              - fieldPath: .url
                                message: must be https://HOST/PATH, ssh://USER@HOST/PATH
                                  or USER@HOST:PATH
                                rule: self.url.matches(r'^((https://|ssh://[\w.-]+@)(\[[^\]]+\]|[^:/\[]+)(:([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?/|[\w.-]+@(\[[^\]]+\]|[^:/\[]+):/?)([^/]+/?)+$')
                              - fieldPath: .url
                                message: 'must name a host, without credentials: a
                                  DNS name, an IPv4 address, or an IPv6 address in
                                  brackets'
                                rule: self.url.matches(r'^(https://|(ssh://)?\w[\w.-]{0,63}@)(([\w.-]|\$\([^)]+\)){1,253}|\[(([[:xdigit:]]{1,4}:){7}[[:xdigit:]]{1,4}|([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?::([[:xdigit:]]{1,4}(:[[:xdigit:]]{1,4})*)?)\])[:/]')
                                  && !self.url.matches(r'^(https://|(ssh://)?[\w.-]+@)(([\w.-]*\.)?([-.]|[\w-]*-[.:/]|[\w-]{64})|\[([^:\]]*:){8})')
                              - fieldPath: .url
                                message: must be ASCII without white space, a query,
                                  a fragment, a backslash, an invalid escape, or a
                                  segment that is . or .. or starts with -
                                rule: '!self.url.matches(r''[^!-~]|[?#\\]'') && !self.url.matches(r''(?i)[/:](-|%2d|(\.|%2e){1,2}(/|$))|%(.?$|[^2-9a-f]|.[^0-9a-f]|2f|5c|7f|c2%[89])'')'
                              - fieldPath: .url
                                message: 'looks like a template, but only $(user),
                                  $(namespace) and $(metadata.labels[''KEY'']) are
                                  expanded: use one of those'
                                rule: self.url.matches(r"^([^$]|\$(/|$)|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))*$")
                                  && !self.url.matches(r'[{}<>]|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|\[[A-Za-z_.
                                  -]+\](/|$))|(^|[^(]|[^$]\()metadata\.labels')
                            history:
                              description: history defines which checkpoints are kept.
                                Omitted fields keep their current values in an existing
                                workspace.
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
                                  - message: must be from 1Mi to 64Ti, in Mi, Gi,
                                      Ti, M, G or T without a B, such as 500Mi or
                                      1.5Gi
                                    rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$')
                                      && !quantity(self).isLessThan(quantity('1Mi'))
                                      && !quantity(self).isGreaterThan(quantity('64Ti'))
                                keepDaily:
                                  description: keepDaily keeps one checkpoint per
                                    day for this many recent days, counting only days
                                    with a save. Defaults to 7.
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
                            idleTTLSeconds:
                              description: |-
                                idleTTLSeconds deletes the workspace after it has been unused for this long. Omitting the field keeps the current
                                TTL of an existing workspace.
                              format: int32
                              maximum: 2147483647
                              minimum: 1
                              type: integer
                            image:
                              description: image is the OCI image to start from.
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
                                  with a lower-case repository and without a scheme
                                  or credentials
                                rule: 'self.reference.contains(''$('') ? self.reference.matches(r"^([\w.:/@-]|\$\((user|namespace|metadata\.labels\[''[\w./-]+''\])\))+$")
                                  : !self.reference.matches(''^[^@]{256}'') && self.reference.matches(r''^(([a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(:\d{1,5})?/)?[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*(:\w[\w.-]{0,127})?(@sha256:[a-f0-9]{64})?$'')'
                            revision:
                              description: |-
                                revision is the branch or tag that git.commit was resolved from. An existing workspace that started from the same
                                revision is reused, even if the revision now points to another commit. HEAD matches any workspace of the
                                repository. In both cases, git.commit may be 40 zeros.
                              maxLength: 256
                              minLength: 1
                              type: string
                            saveIntervalSeconds:
                              description: |-
                                saveIntervalSeconds is the time between automatic saves while the workspace is mounted. A new workspace defaults
                                to 60, or up to 300 after a slow save.
                              format: int32
                              maximum: 2147483647
                              minimum: 5
                              type: integer
                            size:
                              description: size is the minimum size of the workspace,
                                from 16Mi to 4Ti. A smaller workspace is grown.
                              maxLength: 32
                              type: string
                              x-kubernetes-validations:
                              - message: must be from 16Mi to 4Ti, in Mi, Gi, Ti,
                                  M, G or T without a B, such as 500Mi or 1.5Gi
                                rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$')
                                  && !quantity(self).isLessThan(quantity('16Mi'))
                                  && !quantity(self).isGreaterThan(quantity('4Ti'))
                            snapshot:
                              description: snapshot is the MountSnapshot to start
                                from.
                              properties:
                                name:
                                  description: |-
                                    name is the name of a MountSnapshot in this namespace. The copy is mounted once the snapshot is ready. The policy
                                    must allow a writable copy of the snapshot's base.
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                                  x-kubernetes-validations:
                                  - message: 'must be the name of an object: lower-case
                                      letters, digits, ''-'' and ''.'''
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
                                      letters, digits, '-', '.', $(user), $(namespace)
                                      and $(metadata.labels['KEY'])
                                    rule: self.matches(r"^([a-z0-9.-]|\$\((user|namespace|metadata\.labels\['[\w./-]+'\])\))+$")
                                      && !self.matches(r'(^|\.)[-.]|[-.](\.|$)')
                              required:
                              - name
                              type: object
                            temporary:
                              description: |-
                                temporary purges the workspace's files when the workspace is deleted, and makes idleTTLSeconds default to one
                                day. If the template can create a workspace, an existing workspace is reused only if it agrees with this field.
                              type: boolean
                          type: object
                          x-kubernetes-validations:
                          - message: git.url and image.reference must not have variables,
                              because the base is the same in every Pod
                            rule: (!has(self.git) || !self.git.url.contains('$('))
                              && (!has(self.image) || !self.image.reference.contains('$('))
                          - fieldPath: .revision
                            message: requires git
                            rule: '!has(self.revision) || has(self.git)'
                          - fieldPath: .temporary
                            message: 'a persistent fork cannot be temporary: omit
                              one of the two'
                            rule: '!self.?temporary.orValue(false) || !self.?fork.?persistent.orValue(false)'
                          - message: at most one of the fields in [git image snapshot
                              fork empty] may be set
                            rule: (has(self.git)?1:0)+(has(self.image)?1:0)+(has(self.snapshot)?1:0)+(has(self.fork)?1:0)+(has(self.empty)?1:0)
                              <= 1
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
                    description: |-
                      name selects the Pod with this name, even if it is created later or again. Once that is the Pod of a
                      SandboxClaim, only the Pods of that claim are selected.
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
                      after a suspend and resume. If the claim is deleted, a later claim of the same name is not selected.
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
                    description: uid restricts name to the Pod with this UID, so that
                      a later Pod of the same name is not selected.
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
                  policy is the name of the MountPolicy. The requester needs the RBAC verb "use" on it in this namespace, or the verb
                  "delegate" from a ClusterRoleBinding. For the policy "default", "use" must come from a ClusterRoleBinding too.
                maxLength: 253
                minLength: 1
                type: string
              sandbox:
                description: |-
                  sandbox makes the controller claim a Pod for the mounts from a pool of agent-sandbox, and end that Pod.
                  pods.sandboxClaim must then be the name of this object.
                properties:
                  awakeUntil:
                    description: |-
                      awakeUntil is when the sandbox falls asleep or, without idleTimeoutSeconds, ends. A client postpones it while the
                      sandbox is in use. Remove the field to suspend the sandbox.
                    format: date-time
                    type: string
                  end:
                    description: |-
                      end ends the sandbox. The controller waits for the final saves, and then deletes this object. With PurgeTemporary,
                      it first purges the user's temporary workspaces that no other Pod needs. With PurgeCreated, it purges only those
                      that the sandbox has created.
                    enum:
                    - PurgeTemporary
                    - PurgeCreated
                    type: string
                  env:
                    description: |-
                      env sets variables in the Pod, which is then not a warm one. All who may read this object see the values, so mount a
                      Secret for keys.
                    items:
                      description: SandboxVariable is an environment variable of a
                        sandbox's Pod.
                      properties:
                        name:
                          description: name is the variable's name.
                          maxLength: 1024
                          minLength: 1
                          type: string
                        value:
                          description: value is the variable's value.
                          maxLength: 131072
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: atomic
                  home:
                    description: |-
                      home configures the workspace in which a sandbox with idleTimeoutSeconds keeps its $HOME. The controller creates it,
                      and mounts it at the target "agent", unless the Pod has a root filesystem or another mount there.
                    minProperties: 1
                    properties:
                      disabled:
                        description: disabled leaves $HOME on the Pod's disk, so that
                          sleep deletes it.
                        type: boolean
                      fork:
                        description: fork is a checkpoint of another sandbox's $HOME,
                          from which that of a new sandbox starts.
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
                            - message: 'must be the name of an object: lower-case
                                letters, digits, ''-'' and ''.'''
                              rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                        required:
                        - checkpoint
                        - workspace
                        type: object
                      size:
                        description: size is the workspace's minimum size, from 16Mi
                          to 4Ti. Defaults to the smaller of 1Gi and the policy rule's
                          maxSize.
                        maxLength: 32
                        type: string
                        x-kubernetes-validations:
                        - message: must be from 16Mi to 4Ti, in Mi, Gi, Ti, M, G or
                            T without a B, such as 500Mi or 1.5Gi
                          rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$') &&
                            !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))
                    type: object
                  idleTimeoutSeconds:
                    description: idleTimeoutSeconds is for how long each use keeps
                      the sandbox awake. Such a sandbox may mount no plain copy.
                    format: int32
                    maximum: 2147483647
                    minimum: 1
                    type: integer
                  podAnnotations:
                    additionalProperties:
                      type: string
                    description: podAnnotations are added to the Pod.
                    maxProperties: 64
                    minProperties: 1
                    type: object
                  podLabels:
                    additionalProperties:
                      type: string
                    description: podLabels are added to the Pod.
                    maxProperties: 64
                    minProperties: 1
                    type: object
                  pool:
                    description: pool is the name of a SandboxWarmPool in this namespace.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  volumeClaimTemplates:
                    description: |-
                      volumeClaimTemplates is that field of a SandboxClaim, as JSON. The Pod is then not a warm one, and the sandbox cannot
                      sleep, because the volumes are deleted with the claim.
                    maxLength: 16384
                    minLength: 1
                    type: string
                  wakeRequest:
                    description: |-
                      wakeRequest is a counter. Increase it to get a new Pod, which replaces a running one. The same write must remove
                      the label mounts.datalayer.io/asleep, and awakeUntil must be in the future.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                    x-kubernetes-validations:
                    - message: cannot decrease
                      rule: self >= oldSelf
                  workdir:
                    description: |-
                      workdir is the target in which commands start. The sandbox can sleep only if that is a workspace, and it ends when
                      that workspace is deleted.
                    maxLength: 383
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: must be one to three names separated by slashes, each
                        of at most 127 letters, digits, '.', '_' and '-', and not
                        starting with '.' or '-'
                      rule: self.matches(r'^\w[\w.-]{0,126}(/\w[\w.-]{0,126}){0,2}$')
                required:
                - pool
                - wakeRequest
                type: object
                x-kubernetes-validations:
                - fieldPath: .end
                  message: cannot be withdrawn
                  rule: '!has(oldSelf.end) || has(self.end)'
                - fieldPath: .volumeClaimTemplates
                  message: 'sleep would delete the claim''s volumes: mount a workspace
                    or a PersistentVolumeClaim instead'
                  rule: '!has(self.idleTimeoutSeconds) || !has(self.volumeClaimTemplates)'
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
                || has(self.sandbox)
            - fieldPath: .sandbox
              message: 'cannot be added or removed, and its user and policy cannot
                change: create another object'
              rule: 'has(self.sandbox) == has(oldSelf.sandbox) && (!has(self.sandbox)
                || (has(self.user) ? has(oldSelf.user) && self.user == oldSelf.user
                : !has(oldSelf.user)) && self.policy == oldSelf.policy)'
            - fieldPath: .mounts
              message: 'WorkspaceRequired: the sandbox has an idle timeout, and sleep
                would lose a plain copy, which is not stored'
              rule: '!self.?sandbox.?idleTimeoutSeconds.hasValue() || !has(self.mounts)
                || !self.mounts.exists(m, has(m.copyOnWrite) || has(m.empty) || has(m.snapshot))'
            - fieldPath: .pods.uid
              message: an object with an author needs pods.name and pods.uid, which
                kubectl get pod NAME -o jsonpath={.metadata.uid} prints
              rule: '!has(self.author) || has(self.pods.uid) || has(self.sandbox)'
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
            description: |-
              status is the state of the mounts. It describes the current spec once the observedGeneration of the Ready
              condition equals metadata.generation.
            minProperties: 1
            properties:
              claim:
                description: |-
                  claim is the SandboxClaim that the binding belongs to: the claim that owns it, or else the first claim that
                  spec.pods has selected by its name or by the name of its Pod. A later claim of that name gets no mounts. For a
                  sandbox, it is the claim that the controller has created last.
                properties:
                  name:
                    description: name is the spec.pods.sandboxClaim or spec.pods.name
                      that has selected the claim.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'must be the name of an object: lower-case letters,
                        digits, ''-'' and ''.'''
                      rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
                  uid:
                    description: uid is the UID of the claim.
                    maxLength: 64
                    minLength: 1
                    type: string
                required:
                - name
                - uid
                type: object
              conditions:
                description: |-
                  conditions contains Ready, and may contain Saved and ChangesLost. Ready is true when every mount is mounted in
                  every selected Pod, and all unmounts, final saves and discards are complete. Otherwise its reason is the reason
                  of the first Pod in pods, or NoPods. Saved appears while a workspace's saves fail. ChangesLost appears while a
                  mount reports changesLost, until the loss is listed in the Workspace's spec.acceptLoss.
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
                  mounts reports the state of each target. A removed target stays listed until it is unmounted. If several Pods are
                  selected, each entry describes the Pod that is furthest from ready.
                items:
                  description: MountStatus is the state of one mount.
                  properties:
                    changesLost:
                      description: |-
                        changesLost is set if the mount is a workspace that was resumed without some of its changes. The field appears as
                        soon as the state is Mounted. Later mounts of the workspace do not report the same loss again.
                      properties:
                        cause:
                          description: |-
                            cause is takeover (from a node that had not made its final save), damage (damaged files were left out), or
                            rollback (the store was emptied, or restored from a backup).
                          maxLength: 32
                          minLength: 1
                          type: string
                        savedAt:
                          description: |-
                            savedAt is the time of the checkpoint that the workspace resumed from. It is unset if the workspace started again
                            from its base.
                          format: date-time
                          type: string
                      required:
                      - cause
                      type: object
                    copyID:
                      description: copyID is the ID of the writable copy that is mounted,
                        for spec.discard. It is set only if one Pod is selected.
                      maxLength: 64
                      minLength: 1
                      type: string
                    message:
                      description: message is a human-readable explanation of the
                        state.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    reason:
                      description: reason is the machine-readable cause of the state,
                        such as PolicyDenied or TargetTaken.
                      maxLength: 128
                      minLength: 1
                      type: string
                    size:
                      description: size is the space that the mounted copy reserves
                        on the node's disk.
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                      type: string
                    state:
                      description: state is Pending, Mounted, Failed (until its cause
                        is removed), Skipped (see the reason) or Unmounting.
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
                description: |-
                  pods reports the state of up to 20 Pods. Pods with a failure come first, followed by other Pods that are not
                  ready.
                items:
                  description: PodStatus is the state of the object's mounts in one
                    Pod.
                  properties:
                    message:
                      description: message explains which mounts are missing, and
                        why.
                      maxLength: 1024
                      minLength: 1
                      type: string
                    name:
                      description: name is the Pod's name.
                      maxLength: 253
                      minLength: 1
                      type: string
                    ready:
                      description: ready is true if every mount is mounted in the
                        Pod, and every removed mount is unmounted.
                      type: boolean
                    reason:
                      description: reason is the reason of the Pod's first failed
                        mount or, if none has failed, of its first pending one.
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
                description: readyPods is how many of the totalPods are ready.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              sandbox:
                description: sandbox is the state of spec.sandbox.
                properties:
                  avoided:
                    description: avoided is a node on which a start has failed.
                    properties:
                      name:
                        description: name is the node's name.
                        maxLength: 1024
                        minLength: 1
                        type: string
                      until:
                        description: until is when the node is used again.
                        format: date-time
                        type: string
                    required:
                    - name
                    - until
                    type: object
                  cannotSleep:
                    description: cannotSleep says which files a running sandbox would
                      lose by sleeping. While it is set, a suspension is refused.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  failure:
                    description: |-
                      failure is why the last start has failed, or why the phase is Failed. While the sandbox is Starting, it is a failure
                      that may still clear. The next wake clears it.
                    properties:
                      message:
                        description: message is a human-readable explanation.
                        maxLength: 1024
                        minLength: 1
                        type: string
                      reason:
                        description: reason is the machine-readable cause, such as
                          PolicyDenied or PoolNotFound.
                        maxLength: 1024
                        minLength: 1
                        type: string
                      since:
                        description: since is when the failure first occurred.
                        format: date-time
                        type: string
                      target:
                        description: target is the mount that has failed, if any.
                        maxLength: 1024
                        minLength: 1
                        type: string
                    required:
                    - reason
                    - since
                    type: object
                  hasRun:
                    description: hasRun is true once the sandbox has been Running.
                      Until then, a failed start deletes the object after a minute.
                    type: boolean
                  home:
                    description: home is the name of the Workspace that keeps $HOME,
                      and is mounted unless spec.mounts has the target "agent".
                    maxLength: 1024
                    minLength: 1
                    type: string
                  homeSize:
                    description: homeSize is spec.sandbox.home.size as of the last
                      wake.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?([numkMGTP]|[KMGTP]i)?$
                    type: string
                  moves:
                    description: moves is how many Pods the present start has left,
                      because they were not ready or their node could not mount.
                    format: int32
                    maximum: 100
                    minimum: 1
                    type: integer
                  name:
                    description: name is the name of agent-sandbox's Sandbox object.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  nodeName:
                    description: nodeName is the node of the Pod in podName.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  phase:
                    description: |-
                      phase is Starting until the Pod is ready and has all mounts, and then Running. It is Failed while that Pod has ended
                      or is suspended. Replacing precedes the next Pod. Stopping waits for the final saves, and is followed by Asleep.
                      Ending is followed by the deletion of this object.
                    enum:
                    - Starting
                    - Running
                    - Failed
                    - Replacing
                    - Stopping
                    - Asleep
                    - Ending
                    type: string
                  podName:
                    description: podName is the name of the sandbox's last Pod.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  podUID:
                    description: podUID is the UID of the Pod in podName.
                    maxLength: 64
                    minLength: 1
                    type: string
                  since:
                    description: since is when the phase began, or when a starting
                      sandbox got its claim.
                    format: date-time
                    type: string
                  wakeRequest:
                    description: wakeRequest is the spec.sandbox.wakeRequest that
                      the phase refers to.
                    format: int64
                    maximum: 9007199254740991
                    minimum: 1
                    type: integer
                required:
                - phase
                - since
                type: object
              summary:
                description: summary is readyPods and totalPods for kubectl get, such
                  as "2/3".
                maxLength: 32
                minLength: 1
                type: string
              totalPods:
                description: totalPods is the number of Pods that are selected, or
                  in which a mount of this binding remains.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              unmountedCopies:
                description: |-
                  unmountedCopies lists the user's writable copies that were unmounted from the Pod and still hold their changes.
                  They take space until they are discarded. They are listed only if one Pod is selected.
                items:
                  description: CopyStatus describes a writable copy that is not mounted.
                  properties:
                    base:
                      description: base is a human-readable description of the source
                        that the copy started from.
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
              workspaces:
                description: |-
                  workspaces lists the workspaces that the binding mounts. A removed workspace stays listed until its final save is
                  stored.
                items:
                  description: WorkspaceMountStatus describes the workspace at one
                    target of a MountBinding.
                  properties:
                    appliedTemplate:
                      description: appliedTemplate is a digest of the mount's template,
                        once the controller has applied it.
                      maxLength: 64
                      minLength: 1
                      type: string
                    awaitedRecord:
                      description: |-
                        awaitedRecord is the number of the last store record that the writer reported. It is set while the Workspace's
                        status does not show the writer yet. The final save is not confirmed until the Workspace's status.record reaches
                        this number.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                    created:
                      description: created is true if the mount's template created
                        the Workspace.
                      type: boolean
                    name:
                      description: name is the name of the Workspace.
                      maxLength: 253
                      minLength: 1
                      type: string
                    target:
                      description: target is the mount's target.
                      maxLength: 383
                      minLength: 1
                      type: string
                    totalBytes:
                      description: totalBytes estimates the size of a long save or
                        restore that the mount or the unmount waits for.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                    writer:
                      description: |-
                        writer is the ID of the workspace's writable copy in the selected Pod. It is set from the mount until the final
                        save is stored.
                      maxLength: 64
                      minLength: 1
                      pattern: ^\w[\w.-]*$
                      type: string
                    writtenBytes:
                      description: writtenBytes is how many of the totalBytes have
                        been written.
                      format: int64
                      maximum: 9007199254740991
                      minimum: 1
                      type: integer
                  required:
                  - name
                  - target
                  type: object
                maxItems: 128
                type: array
                x-kubernetes-list-type: atomic
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name may have at most 100 characters
          rule: size(self.metadata.name) <= 100
        - fieldPath: .spec.pods.sandboxClaim
          message: must be the object's own name, because the controller creates that
            claim
          rule: '!has(self.spec.sandbox) || has(self.spec.pods.sandboxClaim) && self.spec.pods.sandboxClaim
            == self.metadata.name'
        - fieldPath: .spec.sandbox.awakeUntil
          messageExpression: '"WorkspaceRequired: " + self.status.sandbox.cannotSleep'
          rule: '!has(self.spec.sandbox) || has(self.spec.sandbox.awakeUntil) || !oldSelf.spec.?sandbox.?awakeUntil.hasValue()
            || !self.?status.?sandbox.?cannotSleep.hasValue()'
    selectableFields:
    - jsonPath: .spec.user
    - jsonPath: .spec.author.name
    served: true
    storage: true
    subresources:
      status: {}
