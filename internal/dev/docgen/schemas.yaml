# The schemas that `# @schema NAME` in the chart's values.yaml refers to.

boolean: {type: boolean}
label: &label {type: string, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$', maxLength: 63}
name: &name {type: string, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$', maxLength: 253}
optionalName: {<<: *name, pattern: '^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$'}
# Absolute, and without . or .. segments.
path: {type: string, pattern: '^(/(\.?[A-Za-z0-9_~-][A-Za-z0-9._~-]*|\.\.[A-Za-z0-9._~-]+))+/?$', maxLength: 4096}
# The integer is for `--set NAME=0`.
size: &size {type: [string, integer], pattern: '^[0-9]+(\.[0-9]+)?(k|M|G|T|Ki|Mi|Gi|Ti)?$', minimum: 0}
duration: {type: string, pattern: '^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$'}
logLevel: {enum: [debug, info, warn, error]}
url: {type: string, pattern: '^https?://\S+$'}
host: {type: string, pattern: '^[^,/@\s]+$'}
addressAndPort: {type: string, pattern: '^([0-9.]+|\[[0-9A-Fa-f.:]+\]):[0-9]+$'}
cidr:
  type: string
  pattern: '^(((25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])\.){3}(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])/(3[0-2]|[12]?[0-9])|[0-9a-fA-F]*:[0-9a-fA-F:.]+/(12[0-8]|1[01][0-9]|[1-9]?[0-9]))$'
port: &port {type: integer, minimum: 1, maximum: 65535}
ports: {type: array, minItems: 1, items: *port}
actions: {type: array, minItems: 1, uniqueItems: true, items: {enum: [Deny, Warn, Audit]}}
servedNamespaces:
  type: array
  minItems: 1
  uniqueItems: true
  anyOf: [{items: *label}, {const: ["*"]}]
extraClaims:
  propertyNames: {pattern: '^[a-z0-9]([-a-z0-9]{0,30}[a-z0-9])?$'}
  additionalProperties: {<<: *name, type: [string, "null"]}
roles:
  additionalProperties:
    type: object
    additionalProperties: false
    required: [arn]
    properties:
      arn: {type: string, pattern: '^arn:'}
      region: {type: string}
      endpointURL: {type: string}
      stsEndpointURL: {type: string}
      sseKMSKeyID: {type: string}
      requesterPays: {type: boolean}

# Kubernetes' types, as deep as it takes to catch a misplaced key.
reference: {type: object, additionalProperties: false, required: [name], properties: {name: *name}}
envVar:
  type: object
  additionalProperties: false
  required: [name]
  properties: {name: {type: string, pattern: '^[A-Za-z_][A-Za-z0-9_]*$'}, value: {type: string}, valueFrom: {type: object}}
resources:
  additionalProperties: false
  properties:
    requests:
      type: object
      additionalProperties: {type: [string, number], pattern: '^[0-9]+(\.[0-9]+)?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$', minimum: 0}
    limits:
      type: object
      additionalProperties: {type: [string, number], pattern: '^([0-9]+(\.[0-9]+)?(m|k|M|G|T|Ki|Mi|Gi|Ti)?)?$', minimum: 0}
toleration:
  type: object
  additionalProperties: false
  properties:
    key: {type: string}
    operator: {enum: [Exists, Equal, Lt, Gt]}
    value: {type: string}
    effect: {enum: ["", NoSchedule, PreferNoSchedule, NoExecute]}
    tolerationSeconds: {type: integer}
affinity:
  additionalProperties: false
  properties: {nodeAffinity: {type: object}, podAffinity: {type: object}, podAntiAffinity: {type: object}}
peer:
  type: object
  additionalProperties: false
  minProperties: 1
  properties: {namespaceSelector: {type: object}, podSelector: {type: object}, ipBlock: {type: object}}

# docs/reference/services.md describes these. The limit on names leaves room for the suffix of the Job's.
services:
  propertyNames: {<<: *label, maxLength: 50, not: {const: default}}
  additionalProperties:
    type: [object, "null"]
    additionalProperties: false
    properties:
      namespace: *label
      sandboxNamespace: *label
      repositories: {type: array, uniqueItems: true, items: {type: string, pattern: '^(\*\*|\S+:\S+)$'}}
      images: {type: array, uniqueItems: true, items: {type: string, pattern: '^\S+$'}}
      secrets: {type: array, uniqueItems: true, items: {type: string, pattern: '^([-a-z0-9.*]|\$\([^)]+\))+$'}}
      maxSize: *size
      allow: {type: array, items: {type: object}}
      limits:
        type: object
        additionalProperties: false
        properties: {objects: {type: integer}, holders: {type: integer}, nodeDisk: *size, stored: *size}
      serviceAccountAnnotations: {type: object, additionalProperties: {type: string}}
      tokenKeySecret: {<<: *name, maxLength: 190}
      pools:
        type: object
        propertyNames: *label
        additionalProperties:
          type: [object, "null"]
          additionalProperties: false
          properties:
            image: {type: string, pattern: '^\S+$'}
            replicas: {type: integer, minimum: 0}
            root: {type: boolean}
            runtime: {enum: [runc, gvisor]}
            reserve: *size
            resources:    # null removes a default
              type: object
              additionalProperties: false
              properties:
                requests: &amounts
                  type: object
                  additionalProperties: {type: [string, number, "null"], pattern: '^[0-9]+(\.[0-9]+)?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$', minimum: 0}
                limits: *amounts
            networkPolicy:
              type: object
              additionalProperties: false
              properties: {internet: {type: boolean}, clusterDNS: {type: boolean}, ingress: {type: array}, egress: {type: array}}
            podTemplate: {type: object, additionalProperties: false, properties: {metadata: {type: object}, spec: {type: object}}}
