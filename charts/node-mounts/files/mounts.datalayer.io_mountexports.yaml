---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: mountexports.mounts.datalayer.io
spec:
  group: mounts.datalayer.io
  names:
    kind: MountExport
    listKind: MountExportList
    plural: mountexports
    singular: mountexport
  scope: Namespaced
  versions:
  - name: v1alpha1
    schema:
      openAPIV3Schema:
        description: |-
          MountExport authorizes one read of a MountSnapshot or a Workspace, such as a file, a diff or an export. For each
          read, a client chooses a random token, creates a MountExport whose name is the token's SHA-256, and sends the token
          to the workspace controller. The object is deleted when the token is used, or after five minutes.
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
            description: spec names what to read, and for whom.
            minProperties: 1
            properties:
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
              policy:
                default: default
                description: |-
                  policy is the name of the MountPolicy. The requester needs the RBAC verb "use" on it in this namespace, or the verb
                  "delegate" from a ClusterRoleBinding. For the policy "default", "use" must come from a ClusterRoleBinding too.
                maxLength: 253
                minLength: 1
                type: string
              snapshotName:
                description: snapshotName is a MountSnapshot in this namespace.
                maxLength: 253
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'must be the name of an object: lower-case letters, digits,
                    ''-'' and ''.'''
                  rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
              user:
                description: user is the user that a service acts for, and the value
                  of $(user). Defaults to the author's name.
                maxLength: 255
                minLength: 1
                type: string
              workspaceName:
                description: workspaceName is a Workspace in this namespace, any of
                  whose checkpoints may be read.
                maxLength: 253
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'must be the name of an object: lower-case letters, digits,
                    ''-'' and ''.'''
                  rule: self.matches(r'^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$')
            type: object
            x-kubernetes-validations:
            - message: 'an export cannot change: create another one'
              rule: self == oldSelf
            - message: exactly one of the fields in [snapshotName workspaceName] must
                be set
              rule: (has(self.snapshotName)?1:0)+(has(self.workspaceName)?1:0) ==
                1
            - message: 'user must be the author''s name: remove it'
              rule: '!has(self.author) || !has(self.user) || self.user == self.author.name'
            - message: 'the author cannot be added, removed or replaced: create another
                object'
              rule: has(self.author) == has(oldSelf.author) && (!has(self.author)
                || self.author.name == oldSelf.author.name)
          status:
            description: status names the Service to which the client sends its token.
            minProperties: 1
            properties:
              service:
                description: service is "NAMESPACE/NAME" of the workspace controller's
                  Service.
                maxLength: 1024
                minLength: 1
                type: string
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
