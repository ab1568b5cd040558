---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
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
                description: allow lists the rules. A mount is allowed if a single
                  rule allows its source and all its options.
                items:
                  description: |-
                    Rule allows some mounts of exactly one source: home, sharedFolder, nfs, git, bucket, bridge, secret,
                    persistentVolumeClaim, image or empty. A snapshot or a workspace needs a rule for its base.

                    Paths, URLs, references and names are patterns. "*" matches any part of one path segment, and a final "/**" any
                    number of segments, even none. $(user), $(namespace) and $(metadata.labels['KEY']) expand as in a MountBinding; a
                    variable with an empty value matches nothing. A segment may contain at most one variable or "*".
                  properties:
                    allowExec:
                      description: |-
                        allowExec is whether the mount may allow executing files. If false, only mounts that set allowExec to false are
                        allowed. Defaults to true.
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
                          description: |-
                            prefix is a pattern, such as "$(namespace)/**", or "**" for any. If it is omitted, the mount must not set a
                            prefix.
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
                      description: |-
                        copyOnWrite limits the writable copies of git, image, sharedFolder and empty. By default each copy is limited to
                        4Gi.
                      properties:
                        maxHistoryBudget:
                          description: |-
                            maxHistoryBudget is the largest history.budget of a workspace. Defaults to four times maxSize. A workspace that
                            sets no budget is also limited to this value.
                          maxLength: 32
                          type: string
                          x-kubernetes-validations:
                          - message: must be from 1Mi to 64Ti, in Mi, Gi, Ti, M, G
                              or T without a B, such as 500Mi or 1.5Gi
                            rule: self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$')
                              && !quantity(self).isLessThan(quantity('1Mi')) && !quantity(self).isGreaterThan(quantity('64Ti'))
                        maxSize:
                          description: maxSize is the largest size of a copy, from
                            16Mi to 4Ti, or "0" to forbid copies. Defaults to 4Gi.
                          maxLength: 32
                          type: string
                          x-kubernetes-validations:
                          - message: must be 0, or from 16Mi to 4Ti, in Mi, Gi, Ti,
                              M, G or T without a B, such as 500Mi or 1.5Gi
                            rule: self == '0' || self.matches(r'^\d+(\.\d+)?([mkMGT]|[KMGT]i)?$')
                              && !quantity(self).isLessThan(quantity('16Mi')) && !quantity(self).isGreaterThan(quantity('4Ti'))
                        snapshotNames:
                          description: |-
                            snapshotNames lists other users' MountSnapshots that a copy may start from. A user's own snapshots need not be
                            listed.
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
                            users that a user may mount, write to, take snapshots
                            of and export.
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
                            must be literal, because a user's own registry could vouch for the digest of any image in the node's cache.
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
                        owners lists the "uid:gid" values that a mount may set as its owner, or "*" for any. By default a mount may not
                        set an owner, and its files belong to the Pod's user.
                      items:
                        maxLength: 21
                        pattern: ^([*]|(0|[1-9][0-9]{0,9}):(0|[1-9][0-9]{0,9}))$
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    persistentVolumeClaim:
                      description: persistentVolumeClaim allows PersistentVolumeClaims
                        of the Pod's namespace.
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
                            If it is omitted, the mount must not set a subPath.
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
                  limits caps the resources of each user in a namespace. A request that would exceed a limit is refused; nothing is
                  unmounted or deleted. The limits apply to every object that sets an author or a user. The defaults are 100
                  objects, 160Gi of nodeDisk, 8 holders and 1Ti stored.
                properties:
                  holders:
                    description: |-
                      holders is the number of holder Pods that have not exited. A holder Pod makes one of the user's
                      PersistentVolumeClaims or images available on a node.
                    format: int32
                    maximum: 2147483647
                    minimum: 0
                    type: integer
                  nodeDisk:
                    description: |-
                      nodeDisk is the disk space on nodes. Each writable copy, mounted or not, counts twice its size, to leave room for
                      the temporary files of saves. The snapshot and the parent checkpoint that a copy starts from count as well.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: must be a size in Mi, Gi, Ti, M, G or T without a B,
                        such as 0, 500Mi or 1.5Ti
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
                    description: |-
                      stored is the space in the store. Each snapshot counts its size. Each workspace counts three times its size, plus
                      its history budget, its base and its recovered changes. Retained data counts until it is purged.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: must be a size in Mi, Gi, Ti, M, G or T without a B,
                        such as 0, 500Mi or 1.5Ti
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
            description: status shows whether the policy is valid, and counts what
              uses it.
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
                  conditions contains the Ready condition, which is false if a part of the policy can never match, such as an
                  invalid selector or a label that is not listed in the chart's controller.labels.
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
                description: users is the number of different users of those MountBindings.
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
