version: 2
updates:
  # One pull request for all modules, so that the versions they share stay equal.
  - package-ecosystem: gomod
    directories: [/, /runners/*, /test/kubernetes, /test/s3server, /tools, /tools/apilint]
    schedule: {interval: weekly}
    groups:
      go:
        patterns: ["*"]
    # test/kubernetes pins Kubernetes' staging modules with replace directives: upgrade those by hand.
    ignore:
      - dependency-name: k8s.io/*

  - package-ecosystem: pip
    directory: /python
    schedule: {interval: weekly}
    groups:
      python:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: weekly}
    groups:
      actions:
        patterns: ["*"]

  - package-ecosystem: docker
    directory: /
    schedule: {interval: weekly}
