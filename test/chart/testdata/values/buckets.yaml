# Only buckets, without a shared volume, and with all their values.
profile: datalayer
credentials: true
kinds:
  bucket:
    enabled: true
    program: /usr/local/bin/node-mounts-s3
    region: eu-west-1
    endpointURL: https://minio.example.org:9000
    pathStyle: false
    caConfigMap: roots
    cacheSize: 2Gi
    memory: 768Mi
    insecure: true
    allow: [minio.example.org, "10.0.0.7:9000"]
    deny: [10.0.0.0/8]
    proxy: http://proxy.example.org:3128
    ports: [3128, 9000]
supervisor:
  logLevel: debug
  graceSeconds: 60
  resources: {requests: {cpu: 1, memory: 4Gi}}
apiServer: {port: 6443, cidr: 10.0.0.1/32}
networkPolicy: {nodeCidrs: [10.1.0.0/16, "fd00::/64"]}
