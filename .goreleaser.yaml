# The CLI's archives with their SBOMs, and the checksums of the whole release. Use `make release`:
# tools/release sets the variables, and builds the image, the chart and the wheel first.
version: 2
project_name: node-mounts
dist: bin/release/goreleaser

# GoReleaser only builds. The workflow tests dist/ and then publishes those very files in another
# job, which GoReleaser's free edition cannot do. So every run is a snapshot with a given version.
snapshot:
  version_template: "{{ .Env.VERSION }}"
release:
  disable: true

builds:
  - main: ./cmd/node-mounts
    env: [CGO_ENABLED=0, GOGC=400]
    goos: [linux, darwin, windows]
    goarch: [amd64, arm64]
    # No -trimpath: see the top of the Makefile.
    ldflags: ["{{ .Env.GO_LDFLAGS }}"]
    mod_timestamp: "{{ .CommitTimestamp }}"

archives:
  - formats: [tar.gz]
    format_overrides:
      - goos: windows
        formats: [zip]
    builds_info: &metadata
      owner: root
      group: root
      mtime: "{{ .CommitDate }}"
    files:
      - src: LICENSE
        info: *metadata
      - src: bin/release/completions/*
        dst: completions
        info: *metadata

sboms:
  - artifacts: archive
    documents: ["{{ .ArtifactName }}.spdx.json"]

checksum:
  name_template: checksums.txt
  extra_files:
    - glob: dist/*
