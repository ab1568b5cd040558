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
                  has copyOnWrite.enabled, sharedClaim.name
                  and controller.enabled, and serves this namespace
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
