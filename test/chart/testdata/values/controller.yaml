# The controller of MountBinding, with labels that sources use, a role for buckets, and snapshots.
sharedVolume: {claimName: shared-fs}
namespaces: [datalayer-runtimes, elsewhere]
credentials: true
kinds: {bucket: {enabled: true}, secret: {enabled: true}}
copyOnWrite: {enabled: true}
controller:
  labels: {hub.jupyter.org/username: ["system:serviceaccount:hub:hub"]}
  roles: {taxi-reader: {arn: "arn:aws:iam::111122223333:role/taxi-reader", region: eu-west-1}}
  serviceAccount: {annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/node-mounts-controller"}}
