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
          PodMounts mounts folders into Pods that are already running. They are there for as long as the
          object is.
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
            description: PodMountsSpec says what is mounted into which Pods.
            properties:
              attachments:
                description: What people have attached in the Contents service. A
                  Pod starts without an attachment that cannot be had.
                items:
                  description: Attachment is a source of the Contents service, and
                    how it reaches the Pod. A home folder (kind "files") and a bucket
                    ("cloud-storage") are mounted if the delivery is "mount", and
                    a folder of somebody's computer if it is "local-bridge". Everything
                    else is told on the Pod, and not mounted.
                  properties:
                    bridge:
                      description: The uid of the bridge to somebody's computer. Its
                        token is in the Secret "bridge-" and this uid.
                      maxLength: 246
                      type: string
                    delivery:
                      description: How it reaches the Pod.
                      enum:
                      - mount
                      - local-bridge
                      - materialize
                      - client
                      - environment
                      type: string
                    kind:
                      description: What the source is.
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
                      description: '"rw" to read and write, which is the default,
                        or "ro" to read alone.'
                      enum:
                      - ro
                      - rw
                      type: string
                    role:
                      description: The role that a bucket is read with, as in mounts.
                      maxLength: 63
                      type: string
                    source:
                      description: The home folder's path on the shared volume, or
                        the bucket with a prefix.
                      maxLength: 4096
                      type: string
                    target:
                      description: The folder in the Pod, as in mounts.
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
                      self.delivery == 'mount' && self.kind in ['files', 'cloud-storage'])
                  - fieldPath: .source
                    message: 'the source looks like a template, but only $(metadata.labels[''KEY''])
                      is expanded: write a label in that form'
                    rule: '!has(self.source) || self.delivery != ''mount'' || !(self.kind
                      in [''files'', ''cloud-storage'']) || !self.source.matches(''[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_.
                      -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels'')'
                maxItems: 32
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - uid
                x-kubernetes-list-type: map
              mounts:
                description: The folders. Each has a target of its own.
                items:
                  description: Mount is one folder.
                  properties:
                    allowExec:
                      description: False lets no program run from the folder. Without
                        it programs may.
                      type: boolean
                    kind:
                      default: files
                      description: 'What the source is: "files" (a home folder, made
                        when it is first mounted), "shared-folder" (a dataset), "nfs",
                        "git", "cloud-storage" or "local-bridge".'
                      enum:
                      - files
                      - shared-folder
                      - nfs
                      - git
                      - cloud-storage
                      - local-bridge
                      type: string
                    mode:
                      description: '"rw" to read and write, "ro" to read alone. Without
                        a mode a shared-folder is read alone, and everything else
                        can be written to.'
                      enum:
                      - ro
                      - rw
                      type: string
                    onlyWithHome:
                      description: Mount it only where the Pod gets another home folder
                        too, of kind "files". So a sandbox with a team's folder has
                        its owner's own, and one without folders has none.
                      type: boolean
                    revision:
                      description: 'The commit of a Git repository: 40 hexadecimal
                        digits.'
                      type: string
                    role:
                      description: The role that a bucket is read with, by its name
                        in the chart's controller.roles. It takes no Secret.
                      maxLength: 63
                      minLength: 1
                      type: string
                    secret:
                      description: The Secret with the credentials. The Pod must own
                        it. A "local-bridge" without one takes its token from the
                        Secret "bridge-" and the source.
                      type: string
                    source:
                      description: 'What to mount, in the form of its kind: "home/users/ada",
                        "nas:/export", "https://github.com/…". $(metadata.labels[''KEY''])
                        stands for a label of the Pod.'
                      maxLength: 4096
                      minLength: 1
                      type: string
                    target:
                      description: 'The folder in the Pod, beneath /mnt/datalayer:
                        a name, or up to three as in models/nlp/bert.'
                      maxLength: 383
                      minLength: 1
                      type: string
                  required:
                  - source
                  - target
                  type: object
                  x-kubernetes-validations:
                  - message: a role is for a mount of kind cloud-storage that names
                      no secret
                    rule: '!has(self.role) || self.kind == ''cloud-storage'' && !has(self.secret)'
                  - fieldPath: .source
                    message: 'the source looks like a template, but only $(metadata.labels[''KEY''])
                      is expanded: write a label in that form'
                    rule: '!self.source.matches(''[{}<>]|[$][^/(]|[$][(][^)]*$|%[g-zG-Z(]|%d(/|$)|%[A-Za-z_]{3,}%|(^|/)(:[A-Za-z]|[[][A-Za-z_.
                      -]+[]](/|$))|(^|[^(]|[^$][(])metadata[.]labels'')'
                maxItems: 32
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - target
                x-kubernetes-list-type: map
              pods:
                description: Which Pods of this namespace get the folders.
                properties:
                  name:
                    description: The Pod with this name, also one that is made later.
                    maxLength: 253
                    minLength: 1
                    type: string
                  sandboxClaim:
                    description: The Pod that this SandboxClaim of kubernetes-sigs/agent-sandbox
                      has, also after it was suspended and resumed.
                    maxLength: 253
                    minLength: 1
                    type: string
                  selector:
                    description: All Pods with these labels.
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
                    - message: 'say which labels: an empty selector means every Pod'
                      rule: has(self.matchLabels) && size(self.matchLabels) > 0 ||
                        has(self.matchExpressions) && size(self.matchExpressions)
                        > 0
                type: object
                x-kubernetes-validations:
                - message: 'say which Pods: by name, selector or sandboxClaim, and
                    by one of them alone'
                  rule: '(has(self.name) ? 1 : 0) + (has(self.selector) ? 1 : 0) +
                    (has(self.sandboxClaim) ? 1 : 0) == 1'
            required:
            - pods
            type: object
            x-kubernetes-validations:
            - message: 'say what to mount: in mounts, or in attachments'
              rule: has(self.mounts) || has(self.attachments)
          status:
            description: PodMountsStatus says what has come of it.
            properties:
              conditions:
                description: Ready says whether all Pods have all folders, and none
                  still has a removed one. Its reason is the code of the first failure.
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
                description: 'Some of the Pods: those without a folder first, 20 at
                  most.'
                items:
                  description: PodStatus is what one Pod has.
                  properties:
                    message:
                      description: What is missing, and what to do.
                      type: string
                    name:
                      description: The Pod's name.
                      type: string
                    ready:
                      description: Whether it has all folders.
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
                description: 'How many Pods have all folders, and how many there are:
                  "2/3".'
                type: string
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
