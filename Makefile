# Everything a contributor runs. `make help` lists the targets; test/README.md explains them.
#
# Use the same compiler flags everywhere: each different set, such as -trimpath, compiles
# every dependency again. Without cgo the binaries are static and need only Go to build.

export CGO_ENABLED := 0

GO      ?= go
BUILD    = $(CURDIR)/tools/compile $(GO) build
CACHE   ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/node-mounts
BINS    := $(notdir $(wildcard cmd/*))
# macOS, where `make quickstart` runs too, may have only shasum.
SHA256  := $(shell command -v sha256sum || echo shasum -a 256)

# Runners have their own modules, which keeps their dependencies out of the agent (it runs as root).
RUNNERS := $(notdir $(patsubst %/,%,$(dir $(wildcard runners/*/go.mod))))

# The other modules that are tested and linted. tools/gotest reads this too.
export MODULES := tools runners/s3 test/s3server

# Empty without Go, which `make wheel` does not need.
GO_VERSION := $(shell $(GO) env GOVERSION 2>/dev/null || true)

# Tools are cached outside the tree, by their versions and the Go release, so that a clean
# checkout does not compile the linter again.
TOOLS_ID := $(shell { cat tools/go.sum; echo $(GO_VERSION); } | $(SHA256) | cut -c1-12)
TOOLS    := $(CACHE)/tools-$(TOOLS_ID)

# conda-forge's builds of Kubernetes and etcd, on which every change is tested. To test another
# Kubernetes, set KUBEBUILDER_ASSETS to the directory of its programs.
KUBERNETES_PACKAGES := kubernetes-server==1.34.3 kubernetes-client==1.34.3 etcd==3.4.16
KUBERNETES          := $(CACHE)/kubernetes-prebuilt-$(shell echo $(KUBERNETES_PACKAGES) | $(SHA256) | cut -c1-12)
KUBERNETES_PROGRAMS := $(KUBERNETES)/programs-$(shell $(SHA256) tools/kubernetes-programs | cut -c1-12)
KUBEBUILDER_ASSETS  ?= $(KUBERNETES_PROGRAMS)

# The newest Kubernetes with etcd, as one binary that only `make test-newest` compiles. Keep the versions of
# the modules that test/kubernetes/go.mod shares with go.mod equal: client-go is then compiled only once.
NEWEST_ID      := $(shell { cat test/kubernetes/go.sum test/kubernetes/main.go; echo $(GO_VERSION); } | $(SHA256) | cut -c1-12)
NEWEST         := $(CACHE)/kubernetes-$(NEWEST_ID)
NEWEST_VERSION  = $(shell cd test/kubernetes && $(GO) list -m -f '{{.Version}}' k8s.io/kubernetes)
NEWEST_NAMES   := etcd kube-apiserver kubelet kube-controller-manager kube-scheduler kubectl

# The image of `make image`, and its architecture: amd64 or arm64. The root image is IMAGE-root.
IMAGE   ?= ghcr.io/datalayer/node-mounts
TAG     ?= dev
ARCH    ?= $(shell $(GO) env GOARCH)
# Further flags of `docker build`. tools/release sets the version with them.
IMAGE_FLAGS ?=

# Debian's Prometheus and promtool, unpacked but not installed.
PROMETHEUS := $(CACHE)/debs-prometheus

# SQLite and Python with their libraries, as realistic workloads on mounts.
SQLITE := $(CACHE)/debs-sqlite
PYTHON := $(CACHE)/debs-python

# conda-forge's MinIO, for the tests of a store in a bucket. Package test/storetest starts it.
MINIO_PACKAGE := minio-server==2025.01.20.14.49.07
MINIO         := $(CACHE)/$(subst ==,-,$(MINIO_PACKAGE))
export NODE_MOUNTS_MINIO ?= $(MINIO)/bin/minio

# The emulators of Google Cloud Storage and Azure Blob Storage that `make stores` tests, and Azurite's runtime.
FAKE_GCS_VERSION := v1.56.1
FAKE_GCS         := $(CACHE)/fake-gcs-server-$(FAKE_GCS_VERSION)/fake-gcs-server
AZURITE_VERSION  := 3.37.0
AZURITE          := $(CACHE)/azurite-$(AZURITE_VERSION)
NODEJS_PACKAGE   := nodejs==22.22.3
NODEJS           := $(CACHE)/$(subst ==,-,$(NODEJS_PACKAGE))

# conda-forge's rclone, with which `make soak-stores` moves a store.
RCLONE_PACKAGE := rclone==1.73.3
RCLONE         := $(CACHE)/$(subst ==,-,$(RCLONE_PACKAGE))

# conda-forge's builds of the S3 stores that `make stores` tests.
STORE_PACKAGES := $(MINIO_PACKAGE) garage==2.2.0 seaweedfs==4.18
STORES         := $(CACHE)/stores-$(shell echo $(STORE_PACKAGES) | $(SHA256) | cut -c1-12)

# conda-forge's API server of the oldest Kubernetes that the README promises.
OLDEST_PACKAGES := kubernetes-server==1.30.3 etcd==3.4.16
OLDEST          := $(CACHE)/oldest-$(shell echo $(OLDEST_PACKAGES) | $(SHA256) | cut -c1-12)

# conda-forge's runc, for the test nodes. Debian's 1.1 treats the flags of bind mounts differently from later ones.
RUNC_PACKAGE := runc==1.4.1
RUNC         := $(CACHE)/$(subst ==,-,$(RUNC_PACKAGE))

# conda-forge's Helm, which installs the chart on the test nodes.
HELM_PACKAGE := kubernetes-helm==4.2.0
HELM         := $(CACHE)/$(subst ==,-,$(HELM_PACKAGE))

# conda-forge's builds of the tools that make a release, and of those that check the workflows.
RELEASE_PACKAGES  := goreleaser==2.11.2 syft==1.44.0 $(HELM_PACKAGE) crane==0.21.6 cosign==3.0.4 jq==1.8.2
RELEASE_TOOLS     := $(CACHE)/release-$(shell echo $(RELEASE_PACKAGES) | $(SHA256) | cut -c1-12)
WORKFLOW_PACKAGES := actionlint==1.7.12 shellcheck==0.11.0
WORKFLOW_TOOLS    := $(CACHE)/workflows-$(shell echo $(WORKFLOW_PACKAGES) | $(SHA256) | cut -c1-12)

# Seconds each fuzz target runs for in `make fuzz`.
FUZZTIME ?= 10s

.DEFAULT_GOAL := help

.PHONY: help
help: ## list the targets
	@awk 'BEGIN {FS = ":.*## "} /^[a-z][a-z0-9-]*:.*## / {printf "  make %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: ## compile the commands and the runners into bin/
	@mkdir -p bin
	$(BUILD) -o bin/ $(addprefix ./cmd/,$(BINS))
	@for r in $(RUNNERS); do $(BUILD) -C runners/$$r -ldflags '-s -w' -o $(CURDIR)/bin/node-mounts-$$r . || exit; done

BUILD_IMAGES = tools/with-docker $(ARCH) $(CACHE) tools/build-images $(ARCH) $(CACHE)

.PHONY: image
image: ## build the Dockerfile on a private engine: bin/image-ARCH.tar and bin/root-image-ARCH.tar (root)
	@$(BUILD_IMAGES) node-mounts $(IMAGE) $(TAG) $(IMAGE_FLAGS)

# Only the build frontend, so that a release does not install the test dependencies.
PYTHON_BUILD := $(CACHE)/python-build-1.6.1

.PHONY: wheel
wheel: $(PYTHON_BUILD)/installed ## build the Python client into bin/python/ (python3-venv)
	@rm -rf bin/python
	$(PYTHON_BUILD)/bin/python -m build --quiet --wheel --outdir bin/python python

$(PYTHON_BUILD)/installed:
	@python3 -m venv --clear $(PYTHON_BUILD)
	@$(PYTHON_BUILD)/bin/pip install -q --disable-pip-version-check build==1.6.1
	@touch $@

# JupyterHub, agent-sandbox's SDK, and the tools that check the Python client.
PYTHON_DEPS := $(CACHE)/python-deps-$(shell $(SHA256) python/requirements-test.txt | cut -c1-12)

.PHONY: check-python
check-python: check-openai-agents $(PYTHON_DEPS)/installed $(HELM)/installed kubernetes ## lint, type-check and test the Python client (python3-venv, micromamba)
	cd python && $(PYTHON_DEPS)/bin/ruff check . ../examples/service && $(PYTHON_DEPS)/bin/ruff format --diff . ../examples/service
	cd python && $(PYTHON_DEPS)/bin/mypy
	$(BUILD) -ldflags '-s -w' -o bin/ ./cmd/node-mounts-controller ./cmd/node-mounts ./test/clients
	cd python && KUBEBUILDER_ASSETS=$(KUBEBUILDER_ASSETS) NODE_MOUNTS_CONTROLLER=$(CURDIR)/bin/node-mounts-controller \
		NODE_MOUNTS_CLI=$(CURDIR)/bin/node-mounts NODE_MOUNTS_GO_CLIENT=$(CURDIR)/bin/clients \
		GOGC=400 NODE_MOUNTS_HELM=$(HELM)/bin $(PYTHON_DEPS)/bin/pytest -q

$(PYTHON_DEPS)/installed:
	@echo "installing the Python packages of the tests (once; cached in $(PYTHON_DEPS))"
	@python3 -m venv --clear $(PYTHON_DEPS)
	@$(PYTHON_DEPS)/bin/pip install -q --disable-pip-version-check --no-deps --no-compile -r python/requirements-test.txt
	@touch $@

.PHONY: test-images
test-images: ## build the images of the tests' Pods into bin/test-images/
	@tools/testimages bin/test-images $(CACHE)

# Other tools export KUBE_CONTEXT too. Only the command line may choose the cluster that these targets change.
ifneq ($(origin KUBE_CONTEXT),command line)
unexport KUBE_CONTEXT
endif

.PHONY: quickstart quickstart-clean
quickstart: ## run the coding agent's example on a new kind cluster, or on yours with KUBE_CONTEXT= and REGISTRY= (Docker)
	@tools/quickstart

quickstart-clean: ## remove what `make quickstart` has created, with all stored files
	@tools/quickstart clean

.PHONY: demo
demo: ## mount folders into a running sandbox, on this machine and without a cluster (root)
	@[ "$$(id -u)" = 0 ] || { echo "the demo mounts filesystems, which needs root: become root and repeat this" >&2; exit 1; }
	@echo "compiling the agent and the demo: 2 to 3 minutes on two cores the first time, seconds after that"
	@$(BUILD) -o bin/demo ./internal/dev/demo/cmd
	@bin/demo

# Compiling Kubernetes' client takes minutes, and its API server needs micromamba, so the tests that need either have their own target.
.PHONY: test test-integration test-integration-build test-debs
test: $(TOOLS)/gotestsum test-debs ## run the tests that need no Kubernetes, including those on the kernel (root)
	@$(TEST) tools/gotest standalone

test-integration: $(TOOLS)/gotestsum kubernetes $(MINIO)/installed test-debs ## run the tests that need Kubernetes or a bucket, or their clients (root, micromamba)
	@tools/debs $(PROMETHEUS) prometheus
	@$(TEST) tools/gotest integration

# For .ci/run, which compiles these tests while others run.
test-integration-build:
	@tools/gotest integration -build

TEST_ENV = KUBEBUILDER_ASSETS=$(KUBEBUILDER_ASSETS) PROMTOOL=$(PROMETHEUS)/usr/bin/promtool SQLITE=$(SQLITE) PYTHON=$(PYTHON)
TEST     = $(TEST_ENV) tools/test $(TOOLS)/gotestsum

test-debs:
	@tools/debs -r $(SQLITE) sqlite3
	@tools/debs -r $(PYTHON) python3-minimal

.PHONY: race race-quick race-workspace need-cc
race: need-cc $(TOOLS)/gotestsum kubernetes $(MINIO)/installed test-debs ## test the concurrent packages with the race detector (root, gcc, micromamba)
	@$(TEST) tools/race all

race-quick: need-cc $(TOOLS)/gotestsum test-debs ## the part of `make race` for pull requests: agent, workspaces, supervisor, bridge
	@$(TEST) tools/race quick

race-workspace: need-cc $(TOOLS)/gotestsum ## the part of `make race` that .ci/run includes: the states of a workspace
	@$(TEST) tools/race workspace

need-cc:
	@echo '#include <stdlib.h>' | $$($(GO) env CC) -E - >/dev/null 2>&1 || { \
		echo "make race: the race detector needs cgo, and so a C compiler and the C library's headers." >&2; \
		echo "hint: on Debian and Ubuntu, run 'apt-get install gcc libc6-dev'." >&2; exit 1; }

# Debian's CNI plugins, unpacked but not installed.
NODE_DEBS := $(CACHE)/debs-cni
# containerd and gVisor, compiled once per set of versions.
RUNTIMES  := $(CACHE)/runtimes-$(shell { cat tools/runtimes; echo $(GO_VERSION); } | $(SHA256) | cut -c1-12)
# An NFS server for one of the virtual machines.
NFS_DEBS  := $(CACHE)/debs-nfs
# The CNCF Distribution registry, for image mounts.
REGISTRY_DEBS := $(CACHE)/debs-registry
# Kernels of other releases, for virtual machines.
KERNELS   := $(CACHE)/kernels

.PHONY: e2e-downloads vm-downloads
e2e-downloads: $(MINIO)/installed $(RUNC)/installed $(HELM)/installed $(PYTHON_DEPS)/installed
	@tools/debs $(NODE_DEBS) containernetworking-plugins
	@tools/debs $(PROMETHEUS) prometheus
	@tools/debs $(REGISTRY_DEBS) docker-registry

# A plain `make e2e` boots no virtual machine.
e2e: $(if $(E2E),vm-downloads)
vm-downloads:
	@tools/debs -r $(NFS_DEBS) nfs-kernel-server
	@test/vm/kernels $(KERNELS)

# Only one test of `make soak` needs this image.
JUPYTER := $(CACHE)/jupyter-$(shell cat test/e2e/testdata/jupyter.txt tools/jupyter-image | $(SHA256) | cut -c1-12).tar
e2e: $(if $(findstring Jupyter,$(E2E)),$(JUPYTER))
$(JUPYTER):
	@echo "building a Jupyter image (once; cached in $@)"
	@tools/jupyter-image $@

# Likewise.
WATCHERS := $(JUPYTER:.tar=-watchers.tar)
e2e: $(if $(findstring FileWatchers,$(E2E)),$(WATCHERS))
$(WATCHERS):
	@WITH_WATCHERS=1 tools/jupyter-image $@

# What the quickstart gets from the internet.
CODING_AGENT := $(CACHE)/coding-agent-$(shell cat python/requirements-test.txt tools/coding-agent-assets | $(SHA256) | cut -c1-12)
e2e-build: $(CODING_AGENT)
$(CODING_AGENT):
	@tools/coding-agent-assets $@

# Only tests of `make soak` need these images.
ROOT_ASSETS := $(CACHE)/root-assets-$(shell cat tools/root-assets test/e2e/testdata/root-assets/* | $(SHA256) | cut -c1-12)
e2e: $(if $(findstring TestRoots,$(E2E)),$(ROOT_ASSETS))
$(ROOT_ASSETS):
	@echo "building images from packages (once; cached in $@)"
	@tools/root-assets $@

# Harbor, with the newer Python that it needs. Only one test of `make soak` runs it.
HARBOR_PYTHON := python==3.12.15 pip==26.2.1
HARBOR        := $(CACHE)/harbor-$(shell { cat test/e2e/testdata/harbor.txt; echo $(HARBOR_PYTHON); } | $(SHA256) | cut -c1-12)
e2e: export NODE_MOUNTS_HARBOR = $(HARBOR)
e2e: $(if $(findstring Harbor,$(E2E)),check-harbor)
$(HARBOR)/bin/harbor: | $(HARBOR)/installed
	@$(HARBOR)/bin/pip install -q --root-user-action=ignore --no-deps -r test/e2e/testdata/harbor.txt

.PHONY: check-harbor
check-harbor: wheel $(HARBOR)/bin/harbor ## check the types and the requirements of the environment for Harbor (python3-venv, micromamba)
	$(HARBOR)/bin/pip install -q --dry-run --no-index "$$(echo bin/python/*.whl)[harbor]"
	cd python && $(HARBOR)/bin/mypy src/node_mounts/harbor.py

# OpenAI's Agents SDK, for the adapter's types and for its test in `make soak`.
OPENAI_PACKAGE := openai-agents==0.30.0
OPENAI_AGENTS  := $(PYTHON_DEPS)-$(subst ==,-,$(OPENAI_PACKAGE))
e2e: export NODE_MOUNTS_OPENAI_AGENTS = $(OPENAI_AGENTS)
e2e: $(if $(findstring OpenAI,$(E2E)),check-openai-agents)
$(OPENAI_AGENTS)/installed: | $(PYTHON_DEPS)/installed
	@$(PYTHON_DEPS)/bin/pip install -q --disable-pip-version-check --upgrade --target $(@D) -c python/requirements-test.txt $(OPENAI_PACKAGE)
	@touch $@

.PHONY: check-openai-agents
check-openai-agents: $(OPENAI_AGENTS)/installed ## check the types of the adapter for OpenAI's Agents SDK (python3-venv)
	cd python && PYTHONPATH=$(OPENAI_AGENTS) $(PYTHON_DEPS)/bin/mypy src/node_mounts/openai_agents.py

# Debian's Chromium and its driver, for the page of examples/service. Only one test of `make soak` needs them.
PLAYWRIGHT_PACKAGE := playwright==1.66.1
PLAYWRIGHT         := $(CACHE)/$(subst ==,-,$(PLAYWRIGHT_PACKAGE))
e2e: export NODE_MOUNTS_PLAYWRIGHT = $(PLAYWRIGHT)
e2e: $(if $(findstring ExampleService,$(E2E)),/usr/bin/chromium $(PLAYWRIGHT)/installed)
/usr/bin/chromium:
	apt-get update -qq && apt-get install -qq --no-install-recommends chromium
$(PLAYWRIGHT)/installed: | $(PYTHON_DEPS)/installed
	@$(PYTHON_DEPS)/bin/pip install -q --disable-pip-version-check --upgrade --target $(@D) $(PLAYWRIGHT_PACKAGE)
	@touch $@

# The files of the workspace in `make bench BENCH=SDK`.
SDK_PACKAGES := $(CACHE)/sdk-packages-$(shell $(SHA256) test/e2e/testdata/sdk/packages.txt | cut -c1-12)
e2e: export NODE_MOUNTS_SDK_PACKAGES = $(SDK_PACKAGES)
e2e: $(if $(findstring SDKsCalls,$(E2E))$(findstring WakesAre,$(E2E)),$(SDK_PACKAGES)/lib.tar)
$(SDK_PACKAGES)/lib.tar: | $(PYTHON_DEPS)/installed
	@echo "installing the benchmark's Python packages (once; cached in $(@D))"
	@rm -rf $(@D)
	@umask 022 && $(PYTHON_DEPS)/bin/pip install -q --disable-pip-version-check --no-deps --target $(@D)/lib -r test/e2e/testdata/sdk/packages.txt
	@tar -C $(@D) -cf $@.partial lib && mv $@.partial $@

.PHONY: e2e e2e-build e2e-docker-images
e2e-docker-images: image
	@$(BUILD_IMAGES) sandboxd bin/test-images/optional/sandboxd.tar

e2e-build: $(RUNTIMES) test-images e2e-venv
	@$(BUILD) -C test/s3server -ldflags '-s -w' -o $(CURDIR)/bin/e2e/s3server .
	@tools/e2e-parallel -build

e2e: $(TOOLS)/gotestsum kubernetes e2e-downloads e2e-build e2e-docker-images ## run the tests on real nodes (root, micromamba; E2E="-run TestAgent/gVisor" selects some, E2E_JOBS=1 runs one at a time)
	@KUBEBUILDER_ASSETS=$(KUBEBUILDER_ASSETS) NODE_MOUNTS_DEBS=$(NODE_DEBS) NODE_MOUNTS_RUNC=$(RUNC) NODE_MOUNTS_RUNTIMES=$(RUNTIMES) NODE_MOUNTS_IMAGES=$(CURDIR)/bin/test-images \
		NODE_MOUNTS_AGENT_ARCHIVE=$(CURDIR)/bin/image-$(ARCH).tar NODE_MOUNTS_AGENT_IMAGE=$(IMAGE):$(TAG) \
		NODE_MOUNTS_ROOT_ARCHIVE=$(CURDIR)/bin/root-image-$(ARCH).tar NODE_MOUNTS_ROOT_ASSETS=$(ROOT_ASSETS) \
		NODE_MOUNTS_COMMANDS=$(CURDIR)/bin/linux-$(ARCH) NODE_MOUNTS_KERNELS=$(KERNELS) NODE_MOUNTS_NFS=$(NFS_DEBS) NODE_MOUNTS_PROMETHEUS=$(PROMETHEUS) \
		NODE_MOUNTS_HELM=$(HELM)/bin NODE_MOUNTS_VENV=$(CURDIR)/bin/venv NODE_MOUNTS_JUPYTER=$(JUPYTER) NODE_MOUNTS_REGISTRY=$(REGISTRY_DEBS)/usr/bin/docker-registry \
		NODE_MOUNTS_S3SERVER=$(CURDIR)/bin/e2e/s3server NODE_MOUNTS_S3=$(CURDIR)/bin/linux-$(ARCH)/node-mounts-s3 \
		NODE_MOUNTS_CACHE=$(CACHE) NODE_MOUNTS_WATCHERS=$(WATCHERS) NODE_MOUNTS_CODING_AGENT=$(CODING_AGENT) tools/e2e $(TOOLS)/gotestsum $(E2E)

# A new virtual environment with the wheel. It finds the dependencies in the cache, which saves installing them again.
.PHONY: e2e-venv
e2e-venv: wheel $(PYTHON_DEPS)/installed
	@python3 -m venv --clear --without-pip bin/venv
	@echo $(PYTHON_DEPS)/lib/python3*/site-packages >"$$(echo bin/venv/lib/python3*/site-packages)/dependencies.pth"
	@bin/venv/bin/python -m pip install -q --no-index "$$(echo bin/python/*.whl)[async,jupyterhub,sandboxes]"

$(RUNTIMES):
	@echo "building containerd and gVisor (once, about 5 minutes on two cores; cached in $@)"
	@tools/compile tools/runtimes $@

.PHONY: check
check: check-format check-modules check-docs check-api check-lint ## check formatting, go.mod files and generated pages; vet and lint

.PHONY: check-format
check-format: $(TOOLS)/gofumpt
	@out=$$($(TOOLS)/gofumpt -l .); \
	if [ -n "$$out" ]; then \
		echo "not gofumpt-formatted; run 'make format':"; echo "$$out"; exit 1; \
	fi

# Cached findings have absolute paths. Those of a deleted checkout would be reported, because their nolint
# comments cannot be read.
export GOLANGCI_LINT_CACHE := $(CACHE)/lint-$(shell pwd -P | $(SHA256) | cut -c1-12)

# golangci-lint includes the analyzers of `go vet`.
.PHONY: check-lint
check-lint: export GOGC = 400
check-lint: export GOMEMLIMIT = 4GiB
check-lint: $(TOOLS)/golangci-lint
	$(TOOLS)/golangci-lint run ./...
	@for m in $(MODULES); do (set -x; cd $$m && $(TOOLS)/golangci-lint run ./...) || exit; done

.PHONY: check-api
check-api:
	$(BUILD) -C tools/apilint -ldflags '-s -w' -o $(CURDIR)/bin/apilint .
	bin/apilint -test=false ./api/...

# Optional: installs conda-forge's build of the pinned linter, which saves compiling it.
.PHONY: prebuilt-linter
prebuilt-linter:
	@[ -e $(TOOLS)/golangci-lint ] || { \
		version=$$($(GO) -C tools list -m -f '{{.Version}}' github.com/golangci/golangci-lint/v2) && \
		micromamba create -q -y -p $(TOOLS)/conda --override-channels -c conda-forge golangci-lint==$${version#v} && \
		ln -s conda/bin/golangci-lint $(TOOLS)/golangci-lint; } || echo "no prebuilt golangci-lint: make check will compile it"

.PHONY: cross
cross: ## check that everything compiles for macOS, Windows and arm64
	GOOS=darwin GOARCH=arm64 $(BUILD) -o /dev/null ./cmd/node-mounts
	GOOS=windows GOARCH=amd64 $(BUILD) -o /dev/null ./cmd/node-mounts
	GOOS=linux GOARCH=arm64 $(BUILD) ./cmd/...
	@for r in $(RUNNERS); do GOOS=linux GOARCH=arm64 $(BUILD) -C runners/$$r -o /dev/null . || exit; done

# `make test-newest` checks test/kubernetes, which saves downloading Kubernetes' source here.
.PHONY: check-modules
check-modules:
	$(GO) mod tidy -diff
	@for m in $(MODULES) tools/apilint; do (set -x; $(GO) -C $$m mod tidy -diff) || exit; done

# Not part of `make check`: it needs the Go vulnerability database, and its result changes without a commit.
GOVULNCHECK_VERSION := v1.11.0
GOVULNCHECK         := $(CACHE)/govulncheck-$(GOVULNCHECK_VERSION)-$(GO_VERSION)/govulncheck

# The CLI has other code on macOS and Windows.
.PHONY: check-vulnerabilities
check-vulnerabilities: $(GOVULNCHECK) ## look for known vulnerabilities in the Go code of a release (needs vuln.go.dev)
	GOOS=linux $(GOVULNCHECK) ./cmd/... ./api/... ./client/... ./grant/...
	@for r in $(RUNNERS); do (set -x; GOOS=linux $(GOVULNCHECK) -C runners/$$r ./...) || exit; done
	@for os in darwin windows; do (set -x; GOOS=$$os $(GOVULNCHECK) ./cmd/node-mounts) || exit; done

$(GOVULNCHECK):
	GOBIN=$(@D) $(GO) install golang.org/x/vuln/cmd/govulncheck@$(GOVULNCHECK_VERSION)

.PHONY: check-docs
check-docs:
	$(GO) run ./internal/dev/docgen -check

.PHONY: format
format: $(TOOLS)/gofumpt ## gofumpt every Go file
	$(TOOLS)/gofumpt -w .

.PHONY: generate
generate: ## generate the CRDs from their Go types
	$(GO) run sigs.k8s.io/controller-tools/cmd/controller-gen@v0.23.0 object crd paths=./api/... output:crd:dir=charts/node-mounts/files

.PHONY: docs
docs: ## generate docs/reference/ from the code
	$(GO) run ./internal/dev/docgen

# MkDocs and its plugins. They look in PATH for ruff, which formats the Python signatures.
SITE_DEPS := $(CACHE)/site-$(shell $(SHA256) tools/site/requirements.txt | cut -c1-12)
MKDOCS     = PATH="$(SITE_DEPS)/bin:$$PATH" mkdocs

.PHONY: site site-serve
site: $(SITE_DEPS)/installed ## build the documentation site into bin/site/, and fail on a broken link (python3-venv)
	$(MKDOCS) build --strict

site-serve: $(SITE_DEPS)/installed ## preview the documentation site while you edit it (python3-venv)
	$(MKDOCS) serve

$(SITE_DEPS)/installed:
	@echo "installing MkDocs (once; cached in $(@D))"
	@python3 -m venv --clear $(@D)
	@$(@D)/bin/pip install -q --disable-pip-version-check --no-deps --no-compile -r tools/site/requirements.txt
	@touch $@

.PHONY: bench
bench: ## measure, and draw docs/performance.md (root; test/README.md lists the parts for BENCH=)
	$(GO) run ./test/bench/publish $(BENCH)

.PHONY: fuzz
fuzz: ## run every fuzz target for a few seconds (FUZZTIME=10s)
	@tools/fuzz $(FUZZTIME)

# That version has neither user namespaces nor the subresource resize.
.PHONY: test-oldest
test-oldest: $(OLDEST)/installed ## test the CRDs, the admission policies and hostile objects on the oldest supported Kubernetes (micromamba)
	KUBEBUILDER_ASSETS=$(OLDEST)/bin $(GO) test -count=1 -run 'TestTheAPIServer|TestWhoMayUse|TestThePoliciesOn' \
		-skip 'TestThePoliciesOn/./(a_user_namespace|through_resize)' ./api/v1alpha1 ./test/chart
	KUBEBUILDER_ASSETS=$(OLDEST)/bin $(GO) test -count=1 -timeout 30m -run 'TestNoObjectStops|CannotBeDecoded' ./internal/controller/controllercmd

.PHONY: test-newest
test-newest: $(NEWEST)/kubernetes ## compile the newest Kubernetes, and run test-integration, check-python and e2e on it (root, micromamba)
	$(GO) -C test/kubernetes mod tidy -diff
	$(MAKE) --keep-going --jobs=1 test-integration check-python e2e KUBEBUILDER_ASSETS=$(NEWEST)

.PHONY: test-wine
test-wine: ## test the Windows build of `share` under Wine, against a Linux mount (root, amd64; installs Wine with apt-get)
	tools/wine $(CACHE)/wine

.PHONY: stores test-clouds minio
stores: $(STORES)/installed test-clouds ## test bucket mounts on MinIO, Garage and SeaweedFS, and run test-clouds (root, micromamba)
	NODE_MOUNTS_STORES=$(STORES) $(GO) -C runners/s3 test -count=1 -timeout 20m -run '^TestStores' .

test-clouds: $(MINIO)/installed $(STORES)/installed $(FAKE_GCS) $(AZURITE)/installed ## test the store's bucket on MinIO, fake-gcs-server, Azurite and Garage (micromamba)
	PATH="$(NODEJS)/bin:$$PATH" NODE_MOUNTS_STORES=$(STORES) NODE_MOUNTS_FAKE_GCS=$(FAKE_GCS) NODE_MOUNTS_AZURITE=$(AZURITE)/node_modules/.bin/azurite-blob \
		$(GO) test -count=1 -timeout 20m -tags stores ./internal/store/storage/bucket

minio: $(MINIO)/installed ## install MinIO for the tests, and print NODE_MOUNTS_MINIO for a plain `go test` (micromamba)
	@echo "NODE_MOUNTS_MINIO=$(NODE_MOUNTS_MINIO)"

$(FAKE_GCS):
	@echo "building fake-gcs-server (once; cached in $(@D))"
	@GOBIN=$(@D) tools/compile $(GO) install -ldflags '-s -w' github.com/fsouza/fake-gcs-server@$(FAKE_GCS_VERSION)

$(AZURITE)/installed: $(NODEJS)/installed
	@echo "installing Azurite (once; cached in $(@D))"
	@mkdir -p $(@D)
	@PATH="$(NODEJS)/bin:$$PATH" npm install --silent --no-audit --no-fund --ignore-scripts --prefix $(@D) azurite@$(AZURITE_VERSION)
	@touch $@

.PHONY: release test-release publish check-workflows
release: $(RELEASE_TOOLS)/installed ## build a release into dist/, without publishing or signing (root, micromamba)
	@PATH="$(RELEASE_TOOLS)/bin:$$PATH" tools/release $(IMAGE)

test-release: $(RELEASE_TOOLS)/installed ## after `make release`: install a real node from dist/ alone (root)
	@$(RELEASE_TEST_ENV) $(MAKE) e2e E2E="-run TestRelease"

RELEASE_TEST_ENV = PATH="$(RELEASE_TOOLS)/bin:$$PATH" NODE_MOUNTS_DIST=$(CURDIR)/dist

# For the release workflow.
publish: $(RELEASE_TOOLS)/installed
	@PATH="$(RELEASE_TOOLS)/bin:$$PATH" tools/publish -sign dist $(patsubst %/,%,$(dir $(IMAGE)))

check-workflows: $(WORKFLOW_TOOLS)/installed ## lint the GitHub workflows and the release scripts (micromamba)
	PATH="$(WORKFLOW_TOOLS)/bin:$$PATH" actionlint
	$(WORKFLOW_TOOLS)/bin/shellcheck $(addprefix tools/,base-images build-images docker-runc emulate image-index kubernetes-programs publish quickstart release root-assets soak version wine with-docker)

$(KUBERNETES)/installed:     PACKAGES = $(KUBERNETES_PACKAGES)
$(RUNC)/installed:           PACKAGES = $(RUNC_PACKAGE)
$(HELM)/installed:           PACKAGES = $(HELM_PACKAGE)
$(HARBOR)/installed:         PACKAGES = $(HARBOR_PYTHON)
$(MINIO)/installed:          PACKAGES = $(MINIO_PACKAGE)
$(NODEJS)/installed:         PACKAGES = $(NODEJS_PACKAGE)
$(RCLONE)/installed:         PACKAGES = $(RCLONE_PACKAGE)
$(STORES)/installed:         PACKAGES = $(STORE_PACKAGES)
$(OLDEST)/installed:         PACKAGES = $(OLDEST_PACKAGES)
$(RELEASE_TOOLS)/installed:  PACKAGES = $(RELEASE_PACKAGES)
$(WORKFLOW_TOOLS)/installed: PACKAGES = $(WORKFLOW_PACKAGES)
$(addsuffix /installed,$(KUBERNETES) $(RUNC) $(HELM) $(HARBOR) $(MINIO) $(NODEJS) $(RCLONE) $(STORES) $(OLDEST) $(RELEASE_TOOLS) $(WORKFLOW_TOOLS)):
	@command -v micromamba >/dev/null || { echo "make: $(PACKAGES) are installed with micromamba, which is not in PATH." >&2; \
		echo "hint: see https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html" >&2; exit 1; }
	@echo "installing $(PACKAGES) (once; cached in $(@D))"
	@micromamba create -q -y -p $(@D) --override-channels -c conda-forge $(PACKAGES)
	@touch $@

.PHONY: soak
soak: ## run the rare cases and the full sizes (root; hours; `make soak-PART` runs one part of `tools/soak list`)
	@tools/soak run

soak-%:
	@tools/soak run $*

.PHONY: clean
clean: ## remove bin/ and dist/ (the tools stay in the cache)
	rm -rf bin dist

.PHONY: kubernetes
kubernetes: ## install Kubernetes for the tests, and print KUBEBUILDER_ASSETS for a plain `go test` (micromamba)
	@echo "KUBEBUILDER_ASSETS=$(KUBEBUILDER_ASSETS)"
ifeq ($(KUBEBUILDER_ASSETS),$(KUBERNETES_PROGRAMS))
kubernetes: $(KUBERNETES_PROGRAMS)
endif

$(KUBERNETES_PROGRAMS): | $(KUBERNETES)/installed
	@tools/kubernetes-programs $(KUBERNETES)/bin $@

# The version is linked in as upstream's build does it: kubectl and the API server compare versions.
# Without inlining and DWARF, the packages that only this binary uses compile a fifth faster.
$(NEWEST)/kubernetes:
	@mkdir -p $(NEWEST)
	@echo "building Kubernetes $(NEWEST_VERSION) (once, about 8 minutes on two cores; cached in $(NEWEST))"
	@cd test/kubernetes && version=$(NEWEST_VERSION) && minor=$${version#v1.} && minor=$${minor%%.*} && \
	X=k8s.io/component-base/version && \
	$(BUILD) -gcflags 'k8s.io/kubernetes/...=-l -dwarf=false' \
		-ldflags "-s -w -X $$X.gitVersion=$$version -X $$X.gitMajor=1 -X $$X.gitMinor=$$minor" -o $@.$$$$ . && \
	for name in $(NEWEST_NAMES); do ln -sfn kubernetes $(NEWEST)/$$name; done && mv $@.$$$$ $@

# Built under a temporary name, so that an interrupted build leaves no partial binary.
$(TOOLS)/golangci-lint: PACKAGE = github.com/golangci/golangci-lint/v2/cmd/golangci-lint
$(TOOLS)/gofumpt:       PACKAGE = mvdan.cc/gofumpt
$(TOOLS)/gotestsum:     PACKAGE = gotest.tools/gotestsum
$(TOOLS)/%:
	@mkdir -p $(TOOLS)
	@echo "building $* (once; cached in $(TOOLS))"
	@cd tools && $(BUILD) -ldflags '-s -w' -o $(TOOLS)/.$*.$$$$ $(PACKAGE) && mv $(TOOLS)/.$*.$$$$ $(TOOLS)/$*
