---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: mountrestrictions.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountRestriction
    listKind: MountRestrictionList
    plural: mountrestrictions
    singular: mountrestriction
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .allAuthors
      name: All-Authors
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountRestriction lists the users who have reached a limit on objects in a namespace, so that admission can refuse
          further objects from them. It is named after that namespace, and exists only while a limit is reached there. Only the
          controller writes it. It is cluster-scoped, so that the owner of the namespace can neither change it nor keep it from
          being created.
        properties:
          allAuthors:
            description: |-
              allAuthors makes admission refuse every new object with an author and every new bridge Secret. Its value
              is the refusal message. If it is unset, only the listed users are refused.
            maxLength: 1024
            minLength: 1
            type: string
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
          objectLimits:
            description: |-
              objectLimits lists the limits.objects of each policy that selects the namespace, followed by the default for
              authors.
            items:
              description: ObjectLimit is the limits.objects of a policy.
              properties:
                objects:
                  description: objects is how many objects a user may own under that
                    policy.
                  format: int32
                  maximum: 2147483647
                  minimum: 1
                  type: integer
                policy:
                  description: policy is the name of a MountPolicy, or "*" for all
                    others.
                  maxLength: 253
                  minLength: 1
                  type: string
              required:
              - objects
              - policy
              type: object
            maxItems: 10000
            type: array
            x-kubernetes-list-type: atomic
          users:
            description: users lists the users who reached one of the objectLimits,
              or the limit on bridge Secrets.
            items:
              description: RestrictedUser is a user who has reached a limit.
              properties:
                author:
                  description: author is true if the name is from spec.author, and
                    false if it is from the spec.user that a service has set.
                  type: boolean
                bridgeSecrets:
                  description: bridgeSecrets is the number of Secrets that the author
                    has created for bridges.
                  format: int32
                  maximum: 2147483647
                  minimum: 0
                  type: integer
                name:
                  description: name is the user's name.
                  maxLength: 255
                  minLength: 1
                  type: string
                objects:
                  description: objects is the number of the user's MountBindings,
                    MountSnapshots, Workspaces and MountExports.
                  format: int32
                  maximum: 2147483647
                  minimum: 0
                  type: integer
              required:
              - name
              type: object
            maxItems: 4000
            type: array
            x-kubernetes-list-type: atomic
        type: object
    served: true
    storage: true
    subresources: {}
