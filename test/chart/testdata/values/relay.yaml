# A relay that users' computers can reach, with the value names of Datalayer's chart.
profile: datalayer
nodeMountGateway:
  enabled: true
  sharedFilesystemClaim: shared-fs
relay:
  deploy: true
  host: relay.example.org
  port: 8443
  existingSecret: relay-secrets
  storageClass: fast
  extraArgs: [--max-bridges=50]
  ingress: {enabled: true, className: nginx, tlsSecret: relay-tls}
