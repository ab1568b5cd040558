# Fix each finding, or suppress it with a reason next to it. govet replaces `go vet`.
version: "2"

run:
  tests: true
  build-tags: [wine, stores, bench]

linters:
  default: none
  enable:
    - bodyclose # a response body left open holds a connection
    - containedctx # a context kept in a struct outlives its call
    - copyloopvar
    - depguard # who may import what
    - errcheck
    - errorlint # == on an error that may be wrapped
    - forbidigo # who may call what
    - gochecknoinits # registration is explicit: importing a package must have no side effects
    - govet
    - ineffassign
    - misspell
    - nolintlint # each exception names its linter and its reason
    - revive
    - staticcheck
    - unconvert
    - unused
    - usestdlibvars
    - wastedassign
  settings:
    depguard:
      # A package is a prefix, unless it ends in $. In the mode lax, all is allowed that is not denied.
      rules:
        node-is-separate:
          list-mode: lax
          files: ["!$test", "!${config-path}/{internal/node,cmd,internal/dev,test}/**"]
          deny:
            - pkg: github.com/datalayer/node-mounts/internal/node
              desc: &components >-
                internal/node runs as root on every node, internal/controller holds cluster-wide permissions, and
                internal/cli runs on a user's machine. The directory tree shows which code has which privileges only as
                long as they import neither each other, nor a shared package that imports one of them. Move common code
                to a shared package
        controller-is-separate:
          list-mode: lax
          files: ["!$test", "!${config-path}/{internal/controller,cmd,internal/dev,test}/**"]
          deny:
            - {pkg: github.com/datalayer/node-mounts/internal/controller, desc: *components}
        cli-is-separate:
          list-mode: lax
          files: ["!$test", "!${config-path}/{internal/cli,cmd,internal/dev,test}/**"]
          deny:
            - {pkg: github.com/datalayer/node-mounts/internal/cli, desc: *components}
        kubernetes-only-where-the-api-is-called:
          list-mode: lax
          files:
            - "!${config-path}/{api,client,cmd}/**"
            - "!${config-path}/internal/{cli,k8s,node/kube,contract/agentconfig,dev/demo,dev/kubetest}/**"
            - "!${config-path}/internal/controller/{access,bindings,catalog,checks,controllercmd,exports}/**"
            - "!${config-path}/internal/controller/{holders,informers,retention,sandboxes,snapshots,workers,workspaces}/**"
            - "!${config-path}/test/{apiserver,bench,chart,clients,crowd,e2e,node,system,teams}/**"
          deny:
            - pkg: k8s.io/api/
              desc: &kubernetes >-
                the agent's logic must be testable without a cluster, and an API type in the core would force every test
                to build one
            - {pkg: k8s.io/apimachinery, desc: *kubernetes}
            - {pkg: k8s.io/client-go, desc: *kubernetes}
        helm-only-in-tests:
          list-mode: lax
          files: ["!${config-path}/{charts,test/chart,test/e2e,test/teams}/**"]
          deny:
            - pkg: helm.sh/helm
              desc: the library doubles the size of a binary, and every node pulls the agent's image
        aws-sdk:
          list-mode: lax
          files: ["!${config-path}/{internal/controller/sts,internal/store/storage/bucket,runners/s3,test/s3server}/**"]
          deny:
            - pkg: github.com/aws/
              desc: &aws >-
                the agent runs as root on its node, and must not link a library that discovers credentials on its own
        sts-only-in-the-controller:
          list-mode: lax
          files: ["!$test", "!${config-path}/internal/controller/{sts,controllercmd}/**"]
          deny:
            - {pkg: github.com/datalayer/node-mounts/internal/controller/sts, desc: *aws}
        # The mode strict refuses all other packages too, but only a denied one has a message.
        grant-has-only-the-standard-library:
          list-mode: strict
          files: ["${config-path}/grant/**"]
          allow: [$gostd, github.com/datalayer/node-mounts/grant$]
          deny: &dependencies
            - pkg: github.com/
              desc: &inherited >-
                other projects import this package to write grants or implement the bridge's protocol, and must not
                inherit our dependencies
            - {pkg: golang.org/, desc: *inherited}
            - {pkg: k8s.io/, desc: *inherited}
        wire-has-only-the-standard-library:
          list-mode: strict
          files: ["${config-path}/internal/bridge/wire/**"]
          allow: [$gostd, github.com/datalayer/node-mounts/internal/bridge/wire$]
          deny: *dependencies
        plan-and-grant-do-no-io:
          list-mode: lax
          files: ["!$test", "${config-path}/{grant,internal/plan}/**"]
          allow: [net/netip$, net/url$] # addresses and URLs are values
          deny:
            - pkg: os
              desc: &pure results must depend only on the arguments, so that tests can replay every decision
            - {pkg: net, desc: *pure}
            - {pkg: syscall, desc: *pure}
            - {pkg: golang.org/x/sys, desc: *pure}
        agent-has-no-kubernetes-client:
          list-mode: lax
          files: ["${config-path}/internal/node/agent/**"]
          deny:
            - pkg: k8s.io/client-go
              desc: &interfaces the agent reconciles against interfaces, which internal/node/kube implements
            - {pkg: github.com/datalayer/node-mounts/internal/node/kube, desc: *interfaces}
        agent-knows-no-source:
          list-mode: lax
          files: ["!$test", "${config-path}/internal/node/agent/*.go"]
          allow: [github.com/datalayer/node-mounts/internal/node/source/delivery$]
          deny:
            - pkg: github.com/datalayer/node-mounts/internal/node/source
              desc: >-
                a new delivery must need no change in the agent. Add what it has to know to delivery.Mounter or its Traits
        copy-knows-no-source:
          list-mode: lax
          files: ["!$test", "${config-path}/internal/node/copy/**"]
          deny:
            - pkg: github.com/datalayer/node-mounts/internal/node/source
              desc: delivery.Overlay connects the two, and a package that both need belongs directly in internal/node
        overlay-and-workspace-know-no-format:
          list-mode: lax
          files: ["!$test", "${config-path}/internal/node/copy/overlay/**", "${config-path}/internal/node/copy/workspace/*.go"]
          deny:
            - pkg: github.com/datalayer/node-mounts/internal/contract/storedir
              desc: &storeless >-
                the store and its format must be replaceable without touching mounts or the order of a workspace's steps.
                Use overlay.Layers and overlay.Draft, or extend stored.Store
            - {pkg: github.com/datalayer/node-mounts/internal/node/copy/unpacked, desc: *storeless}
            - {pkg: github.com/datalayer/node-mounts/internal/node/store, desc: *storeless}
        overlay-knows-no-store:
          list-mode: lax
          files: ["!$test", "${config-path}/internal/node/copy/overlay/**"]
          deny:
            - {pkg: github.com/datalayer/node-mounts/internal/node/copy/workspace, desc: *storeless}
            - {pkg: github.com/datalayer/node-mounts/internal/store/checkpoints, desc: *storeless}
            - {pkg: github.com/datalayer/node-mounts/internal/store/records, desc: *storeless}
            - {pkg: github.com/datalayer/node-mounts/internal/store/storage, desc: *storeless}
    errcheck:
      # A failed Close of a descriptor that was only read, or an O_PATH one, has
      # no consequence; of a file that was written it has, and is checked by hand.
      exclude-functions:
        - (*os.File).Close
        - (*os.Root).Close
        - golang.org/x/sys/unix.Close
        - (io.Closer).Close
        - (io.ReadCloser).Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo:
      analyze-types: true # so that neither an alias nor a dot import hides a name
      exclude-godoc-examples: false
      # The exclusions below say where each ban applies. They select it by the first word of its message.
      forbid:
        - pattern: ^(unix|syscall)\.(Mount|Unmount|OpenTree|OpenTreeAttr|MoveMount|MountSetattr|Fsopen|Fspick|Fsconfig\w*|Fsmount)$
          msg: &mount >-
            mount: only internal/linux/mnt guarantees that flags are set before a mount is attached, and that each step
            unmounts exactly one mount
        - pattern: ^(unix|syscall)\.SYS_(MOUNT|UMOUNT2?|OPEN_TREE|OPEN_TREE_ATTR|MOVE_MOUNT|MOUNT_SETATTR|FSOPEN|FSPICK|FSCONFIG|FSMOUNT)$
          msg: *mount
        - pattern: \.RemoveAll$ # of os, os.Root, and each type that embeds one
          msg: >-
            removal: it crosses mount points, and holds a descriptor for each level, so a tenant's deep tree exhausts
            those of the process. Use beneath.RemoveAll
        - pattern: ^time\.(Now|Since|Until|After|AfterFunc|NewTimer|NewTicker|Tick|Sleep)$
          msg: >-
            clock: the results of plan and grant must depend only on the arguments, so that tests can replay every decision
        - pattern: ^grant\.Delivery\w+$
          msg: >-
            delivery: a new one must need no change in the agent. Add what it has to know to delivery.Mounter or its Traits
        - pattern: ^grant\.(Kind[A-Z]\w*|CopyOnWrite)$
          msg: >-
            kind: a new source must need no change in the agent or in copy-on-write. Add what they have to know to
            delivery.Traits or delivery.Mount
        - pattern: \.(For|Watches|WatchesMetadata|GetCache|GetFieldIndexer)$
          msg: >-
            cache: it starts the manager's cache. One object or namespace can stop that, and with it all revocations
            (docs/design/tenancy.md#the-cache). Use internal/controller/informers
        - pattern: ^(time\.Sleep|(unix|syscall)\.\w*(?i:nanosleep)\w*)$
          msg: >-
            sleep: it is too short on a loaded machine and too long on any other. Wait for the event, or see test/await
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: errorf
        - name: exported
          arguments: ["disableStutteringCheck"]
        - name: package-comments
        - name: receiver-naming
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: unused-parameter
        - name: use-any
    staticcheck:
      checks:
        - all
        - -ST1000 # revive reports it, once per package
        - -ST1022 # "ErrGone: the Pod exists no longer" explains it as well
        - -QF1008 # naming the embedded field is often the clearer way
  exclusions:
    rules:
      # Tests read as sentences; their helpers need no doc comments.
      - path: _test\.go
        linters: [revive]
        text: "exported|package-comments"
      # A variable may be explained as "ErrGone: the Pod exists no longer".
      - linters: [revive]
        text: "comment on exported (var|const) \\w+ should be of the form"

      # Where the bans of forbidigo apply. Only that of sleeps concerns tests.
      - {linters: [forbidigo], text: '"(mount|removal|clock|delivery|kind|cache):', path: _test\.go$}
      # These simulate machines.
      - {linters: [forbidigo], text: '"mount:', path: ^(internal/dev/simnode|test/node|test/vm)/}
      # bridgefs mounts itself when there is no agent.
      - {linters: [forbidigo], text: '"mount:', path: ^internal/(linux/mnt|bridge/bridgefs)/}
      # These are beneath's function and method.
      - {linters: [forbidigo], text: '"removal:', source: 'beneath\.RemoveAll\(|\.RemoveAll\((ctx,|context\.)'}
      # These are in no release.
      - {linters: [forbidigo], text: '"removal:', path: '^(internal/dev|test|tools)/|test/[^/]+$'}
      # Each serves one mount, and removes a flat directory of its own.
      - {linters: [forbidigo], text: '"removal:', path: ^(internal/bridge/sandboxonly/|runners/s3/main\.go)}
      - {linters: [forbidigo], text: '"clock:', path-except: ^(grant|internal/plan)/}
      - {linters: [forbidigo], text: '"delivery:', path-except: '^internal/node/agent/[^/]+$'}
      - linters: [forbidigo]
        text: '"kind:'
        path-except: ^internal/node/((agent|copy/workspace)/[^/]+$|(held|tree|copy/(overlay|unpacked|workspace/stored))/|source/delivery/overlay\.go)
      - {linters: [forbidigo], text: '\.KindInfo` .*"kind:'} # a type, not a kind
      - {linters: [forbidigo], text: '"cache:', path-except: ^internal/controller/}
      - {linters: [forbidigo], text: '"sleep:', path-except: '_test\.go$|^test/|test/[^/]+$'}
      # test/await polls, and the programs of the images run in Pods.
      - {linters: [forbidigo], text: '"sleep:', path: ^test/(await|node/images)/}

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
