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
