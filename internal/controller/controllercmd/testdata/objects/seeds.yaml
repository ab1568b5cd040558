# Valid objects that together have every field of our CRDs. TestNoObjectStopsTheControllers changes one field at a time,
# and replaces POD by the name of a Pod.
kind: MountBinding
spec:
  policy: default
  user: mallory
  pods: {name: POD}
  discard: [0123456789abcdef]
  attachments:
    - {uid: a, kind: cloud-storage, delivery: mount, source: bucket/prefix, target: attached, mode: ro, role: reader, bridge: b}
  mounts:
    - {target: home, home: {path: home/mallory, onlyWithOtherHome: true}, owner: "1000:100", readOnly: false, allowExec: true}
    - {target: bridge, bridge: {uid: b, secretName: token}}
    - {target: role, bucket: {name: bucket, prefix: a, role: reader}}
    - {target: keys, bucket: {name: bucket, secretName: keys}}
    - {target: scratch, empty: {}, copyOnWrite: {size: 1Gi}}
    - target: git
      git: {url: "https://example.org/a", commit: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa, branch: main, depth: 1, secretName: git}
      copyOnWrite: {}
    - {target: image, image: {reference: example.org/a}}
    - {target: nfs, nfs: {server: example.org, path: /a}}
    - {target: volume, persistentVolumeClaim: {claimName: a, subPath: b}}
    - {target: secret, secret: {name: a, defaultMode: 256}}
    - {target: data, sharedFolder: {path: data}}
    - {target: copy, snapshot: {name: a, secretName: git}}
    - {target: work, workspace: {name: a}}
status:
  conditions:
    - {type: Ready, status: "True", reason: Mounted, message: a, observedGeneration: 1, lastTransitionTime: "2026-01-01T00:00:00Z"}
  mounts: [{target: scratch, state: Mounted, reason: Mounted, message: a, copyID: a, size: 1Gi, changesLost: {cause: takeover, savedAt: "2026-01-01T00:00:00Z"}}]
  unmountedCopies: [{id: a, target: a, base: a, size: 1Gi}]
  pods: [{name: POD, ready: true, reason: Mounted, message: a, targets: [scratch]}]
  claim: {name: a, uid: aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa}
  totalPods: 1
  readyPods: 1
  summary: 1/1
---
kind: MountBinding
spec:
  author: {name: mallory, groups: [users]}
  pods: {name: POD, uid: a}
  mounts: [{target: a, empty: {}}]
---
kind: MountBinding
spec:
  user: mallory
  pods: {name: POD}
  mounts:
    - target: git
      workspace:
        name: from-git
        template:
          git: {url: "https://example.org/a", commit: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa, branch: main, depth: 1, secretName: git}
          revision: main
          size: 1Gi
          saveIntervalSeconds: 5
          attempt: 1
          idleTTLSeconds: 86400
          history: {budget: 1Gi, keepLast: 1, keepHourly: 1, keepDaily: 1}
    - {target: image, workspace: {name: from-image, template: {image: {reference: example.org/a}}}}
    - {target: copy, workspace: {name: from-snapshot, template: {snapshot: {name: a, secretName: git}}}}
    - {target: fork, workspace: {name: from-workspace, template: {fork: {workspace: a, checkpoint: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}}}}
    - {target: empty, workspace: {name: from-nothing, template: {empty: {}}}}
status:
  workspaces: [{name: from-git, target: git, appliedTemplate: a, awaitedRecord: 1, writer: a, totalBytes: 1, writtenBytes: 1}]
---
kind: MountBinding
spec:
  pods: {sandboxClaim: a}
  mounts: [{target: a, empty: {}}]
---
kind: MountBinding
spec:
  pods: {selector: {matchLabels: {owner: nobody}, matchExpressions: [{key: team, operator: In, values: [a]}]}}
  mounts: [{target: a, empty: {}}]
---
kind: MountSnapshot
spec:
  policy: default
  user: mallory
  workspace: {name: a}
  ttlSeconds: 86400
status:
  conditions:
    - {type: Ready, status: "True", reason: Stored, message: a, observedGeneration: 1, lastTransitionTime: "2026-01-01T00:00:00Z"}
  copySize: 1Gi
  size: 1Ki
  totalBytes: 1
  writtenBytes: 1
  diskBytes: 1
  storeID: a
  check: {time: "2026-01-01T00:00:00Z", request: a}
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
  base:
    summary: a
    git: {url: "https://example.org/a", commit: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa, branch: main, depth: 1, secretName: git}
---
kind: MountSnapshot
spec:
  workspace: {name: a}
  image: {reference: example.org/b}
status:
  objectUID: a
  base: {summary: a, image: {reference: example.org/a}, movedTo: example.org/b}
---
kind: MountSnapshot
spec:
  user: mallory
  workspace: {name: a, checkpoint: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}
---
kind: MountSnapshot
spec:
  author: {name: mallory, groups: [users]}
  workspace: {name: a, recovered: a}
status:
  base: {summary: a, empty: {}}
---
kind: Workspace
spec:
  policy: default
  user: mallory
  git: {url: "https://example.org/a", commit: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa, branch: main, depth: 1, secretName: git}
  size: 1Gi
  saveIntervalSeconds: 5
  revision: main
  saveRequest: 2
  takeover: a
  acceptDamage: damaged-1
  acceptLoss: [b]
  discard: [b]
  idleTTLSeconds: 86400
  history: {budget: 1Gi, keepLast: 1, keepHourly: 1, keepDaily: 1}
  saveNote: a
  pins: [{checkpoint: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}]
  rewind: {request: 2, fork: a, forceRequest: 1, dryRunRequest: 1, checkpoint: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}
  dropHistory: {request: 2, before: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}
status:
  conditions:
    - {type: Ready, status: "True", reason: Mounted, message: a, observedGeneration: 1, lastTransitionTime: "2026-01-01T00:00:00Z"}
  base:
    summary: a
    git: {url: "https://example.org/a", commit: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa, branch: main, depth: 1, secretName: git}
  size: 1Gi
  used: 1Mi
  storeID: a
  git: {url: "https://example.org/a", commit: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa, branch: main, depth: 1, secretName: git}
  baseBytes: 1
  inodes: {used: 1, total: 1, summary: a}
  check: {time: "2026-01-01T00:00:00Z", request: a}
  savedAt: "2026-01-01T00:00:00Z"
  record: 1
  lostRecord: record-1
  podUID: a
  store: {name: a, generation: 1}
  omitted: a
  podName: POD
  nodeName: a
  lastNodeName: a
  nodeUID: a
  writer: a
  takeover: a
  totalBytes: 1
  writtenBytes: 1
  saveRequest: 1
  saveRequestError: a
  recovered: [{writer: a, podName: a, bytes: 1}]
  lastUsedAt: "2026-01-01T00:00:00Z"
  target: a
  keptCheckpoints: 1
  historyBytes: 1
  droppedCheckpoints: {count: 1, lastDroppedAt: "2026-01-01T00:00:00Z"}
  pins: [{checkpoint: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000", reason: Pinned, message: a}]
  forks: [a]
  checkpoint: &checkpoint
    number: 2
    digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
    savedAt: "2026-01-01T00:00:00Z"
    addedBytes: 1
    rewoundTo: 1
    promotedFrom: a
  saveRequestCheckpoint: *checkpoint
  rewind: {request: 1, reason: Completed, message: a, changed: 1, ignored: 1, checkpoint: *checkpoint, previous: *checkpoint}
  dropHistory: {request: 1, reason: Completed, message: a}
---
kind: Workspace
spec:
  user: mallory
  snapshot: {name: a, secretName: git}
status:
  size: 1Gi
  base: {summary: a, empty: {}}
  snapshot: {ref: a@a@sha256:00, bytes: 1, diskBytes: 1, shared: true}
---
kind: Workspace
spec:
  author: {name: mallory, groups: [users]}
  image: {reference: example.org/a}
  abandon: a
status:
  size: 1Gi
  imageDigest: sha256:00
  objectUID: a
  base: {summary: a, image: {reference: example.org/a}, movedTo: example.org/b}
---
kind: Workspace
spec:
  user: mallory
  fork: {workspace: a, checkpoint: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}
status:
  size: 1Gi
  base: {summary: a, empty: {}}
  parent: {name: a, checkpoint: 1, diskBytes: 1}
---
kind: RetainedData
data:
  kind: Workspace
  namespace: default
  namespaceUID: a
  cluster: a
  name: from-git
  storeID: a
  owner: {user: mallory, author: false, policy: default}
  base: a
  workspace:
    git: {url: "https://example.org/a", commit: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa, branch: main, depth: 1, secretName: git}
    revision: main
    image: {reference: example.org/a}
    imageDigest: a
    snapshot: {name: a, secretName: git}
    fork: {workspace: a, checkpoint: 1, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}
    size: 1Gi
    history: {budget: 1Gi, keepLast: 1, keepHourly: 1, keepDaily: 1}
  forks: [a]
  bytes: 1
  reason: Deleted
  deletedAt: "2026-01-01T00:00:00Z"
  purgeAt: "2026-01-01T00:00:00Z"
---
kind: MountExport
spec: {policy: default, user: mallory, snapshotName: a}
status: {service: a/b}
---
kind: MountExport
spec: {author: {name: mallory, groups: [users]}, workspaceName: a}
---
kind: MountPolicy
spec:
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}, matchExpressions: [{key: a, operator: NotIn, values: [b]}]}
  limits: {objects: 100000, holders: 1, nodeDisk: 1Gi, stored: 1Gi}
  allow:
    - {empty: {}, copyOnWrite: {maxSize: 1Gi, maxHistoryBudget: 1Gi, snapshotNames: [a], workspaceNames: [a]}}
    - {home: {path: a}, owners: ["0:0"], readOnly: false, allowExec: true}
    - {bridge: {uid: a, secretNames: [a]}}
    - {bucket: {name: bucket, prefix: a, roles: [a], secretNames: [a]}}
    - {git: {url: "https://example.org/*", secretNames: [a]}}
    - {image: {reference: example.org/*}}
    - {nfs: {server: example.org, path: /a}}
    - {persistentVolumeClaim: {claimName: a, subPath: b}}
    - {secret: {name: a}}
    - {sharedFolder: {path: a}}
status:
  conditions:
    - {type: Ready, status: "True", reason: Valid, message: a, observedGeneration: 1, lastTransitionTime: "2026-01-01T00:00:00Z"}
  namespaces: 1
  bindings: 1
  users: 1
---
kind: MountRestriction
allAuthors: a
users: [{name: mallory, author: true, objects: 1, bridgeSecrets: 1}]
objectLimits: [{policy: a, objects: 1}]
