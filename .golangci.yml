# Fix each finding, or suppress it with a reason next to it. govet replaces `go vet`.
version: "2"

run:
  # No timeout: CI runs the linter at the lowest priority.
  tests: true
  build-tags: [wine, stores, bench]

linters:
  default: none
  enable:
    - bodyclose # a response body left open holds a connection
    - containedctx # a context kept in a struct outlives its call
    - copyloopvar
    - errcheck
    - errorlint # == on an error that may be wrapped
    - gochecknoinits # registration is explicit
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

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
