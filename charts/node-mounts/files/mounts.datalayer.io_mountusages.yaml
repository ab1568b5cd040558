---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: mountusages.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountUsage
    listKind: MountUsageList
    plural: mountusages
    singular: mountusage
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .user
      name: User
      type: string
    - jsonPath: .author
      name: Author
      type: boolean
    - jsonPath: .used.objects
      name: Objects
      type: integer
    - jsonPath: .used.nodeDisk
      name: Node-Disk
      type: string
    - jsonPath: .used.holders
      name: Holders
      type: integer
    - jsonPath: .used.stored
      name: Stored
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountUsage shows how much one user has in a namespace, to compare with the limits of a MountPolicy. It exists only
          for users to whom a limit applies, and only the controller writes it. Its name is a digest of the user's name.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          author:
            description: author is true if the name is from spec.author, and false
              if it is from the spec.user that a service has set.
            type: boolean
          bridgeSecrets:
            description: bridgeSecrets is the number of Secrets that the author has
              created for bridges.
            format: int32
            maximum: 2147483647
            minimum: 0
            type: integer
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
          used:
            description: used is what counts against the limits.
            properties:
              holders:
                description: holders is the number of holder Pods that were started
                  for the user's volumes and images, and have not exited.
                format: int32
                maximum: 2147483647
                minimum: 0
                type: integer
              nodeDisk:
                description: |-
                  nodeDisk is twice the size of each writable copy, mounted or not, and the size of the snapshot of each fork. The
                  second half is for the temporary files of saves and snapshots.
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: must be a size, such as 0, 500Mi or 1.5Ti
                  rule: self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') &&
                    quantity(self).isLessThan(quantity('1Ei'))
              objects:
                description: objects is the number of MountBindings, MountSnapshots,
                  Workspaces and MountExports.
                format: int32
                maximum: 2147483647
                minimum: 1
                type: integer
              stored:
                description: |-
                  stored is the size of the snapshots, and three times that of each workspace, with its base and its recovered
                  changes. Retained data counts until it is purged.
                maxLength: 32
                type: string
                x-kubernetes-validations:
                - message: must be a size, such as 0, 500Mi or 1.5Ti
                  rule: self.matches(r'^\d{1,15}(\.\d{1,3})?([kMGT]|[KMGT]i)?$') &&
                    quantity(self).isLessThan(quantity('1Ei'))
            type: object
          user:
            description: user is the user's name.
            maxLength: 255
            minLength: 1
            type: string
        required:
        - user
        type: object
    served: true
    storage: true
    subresources: {}
