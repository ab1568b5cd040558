# The documentation site: `make site` builds it, and `make site-serve` previews it.
site_name: Node Mounts
site_description: Mount directories and saved workspaces into running Kubernetes Pods.
site_url: !ENV [SITE_URL, "https://datalayer.github.io/node-mounts/"]
site_dir: bin/site
watch: [python/src, charts/node-mounts/README.md]

# The site sends no request to another host. Web fonts would, and so would repo_url and Mermaid diagrams.
theme:
  name: material
  font: false
  icon:
    logo: material/folder-network
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - toc.follow
extra_css: [site.css]

hooks: [tools/site/hooks.py]
extra:
  repository: &repository https://github.com/datalayer/node-mounts
  # The rank of pages in the search, by the start of their paths.
  search:
    design/: {boost: 0.1}
    performance: {boost: 0.1}
    reference/: {boost: 0.3}

plugins:
  - search:
      # A dot does not split a name such as store.url.
      separator: '[\s\-,:!=\[\]()"`/]+|\.(?!\w)'
  - mkdocstrings:
      handlers:
        python:
          paths: [python/src]
          options:
            filters: ["!^_"]
            heading_level: 3
            line_length: 88
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_if_no_docstring: true
            show_labels: false
            show_root_full_path: false
            show_root_toc_entry: false
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tasklist
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  absolute_links: warn
  anchors: warn
  omitted_files: warn
  unrecognized_links: warn

# Their README.md lists them.
not_in_nav: |
  /runbooks/NodeMount*

nav:
  - Home: README.md
  - Getting started:
      - getting-started/quickstart.md
      - getting-started/first-mount.md
  - Concepts:
      - concepts.md
      - performance.md
      - explanation/failure-and-recovery.md
      - explanation/compatibility.md
      - explanation/differences-from-the-datalayer-agent.md
      - Design:
          - design/mounts.md
          - design/store.md
          - design/filesystems.md
          - design/tenancy.md
  - Guides:
      - Sandboxes:
          - guides/sandbox-sdk.md
          - guides/frameworks.md
          - guides/service.md
          - guides/root.md
          - guides/sandbox-claims.md
          - guides/harbor.md
      - Workspaces:
          - guides/workspaces.md
          - guides/history.md
          - guides/export.md
          - guides/use-git.md
      - Mounts in running Pods:
          - guides/jupyterhub.md
          - guides/grant.md
          - guides/mount-bindings.md
          - guides/python.md
          - guides/go.md
          - guides/start-with-mounts.md
          - guides/runtimes.md
          - guides/move-from-datashim.md
      - What you can mount:
          - guides/mount-git.md
          - guides/mount-a-bucket.md
          - guides/mount-a-volume.md
          - guides/mount-an-image.md
          - guides/mount-a-secret.md
          - guides/share-a-folder.md
  - Operations:
      - operations/production.md
      - operations/install.md
      - operations/store-in-a-bucket.md
      - operations/several-teams.md
      - operations/monitor.md
      - operations/capacity.md
      - operations/backup-and-restore.md
      - operations/delete.md
      - operations/troubleshoot.md
      - runbooks/README.md
  - Reference:
      - reference/requirements.md
      - reference/glossary.md
      - reference/security.md
      - Interfaces:
          - reference/cli.md
          - reference/python.md
          - reference/crds.md
          - Helm values: reference/chart.md   # tools/site/hooks.py creates it from the chart's README
          - reference/services.md
          - reference/annotations.md
          - reference/flags.md
      - Behavior:
          - reference/kinds.md
          - reference/mounts.md
          - reference/workspaces.md
          - reference/sandboxes.md
          - reference/buckets.md
          - reference/bridge.md
          - reference/recovery.md
          - reference/store-format.md
      - Diagnostics:
          - reference/reasons.md
          - reference/codes.md
          - reference/checks.md
          - reference/metrics.md
  - GitHub: *repository
