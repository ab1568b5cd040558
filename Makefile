# Everything a contributor runs. `make help` lists the main targets; test/README.md explains the tests.
#
# tools/assets.txt pins every program that is downloaded, and tools/asset installs it at its first use. Tests ask for
# their own assets. A target installs them ahead only so that no installation runs beside tests that have timeouts.
#
# Use the same compiler flags everywhere: each different set, such as -trimpath, compiles every dependency again.
# Without cgo the binaries are static and need only Go to build.
export CGO_ENABLED := 0

BUILD := $(CURDIR)/tools/compile go build
ASSET := $(CURDIR)/tools/asset

# Runners have their own modules, which keeps their dependencies out of the agent (it runs as root).
RUNNERS := $(notdir $(patsubst %/,%,$(dir $(wildcard runners/*/go.mod))))
# The other modules that are tested and linted. tools/gotest reads this too.
export MODULES := tools runners/s3 test/s3server

# The image of `make image`, and its architecture: amd64 or arm64. The root image is IMAGE-root.
IMAGE ?= ghcr.io/datalayer/node-mounts
TAG   ?= dev
ARCH  ?= $(shell go env GOARCH)

# Other tools export KUBE_CONTEXT too. Only the command line may choose the cluster that the quickstart changes.
ifneq ($(origin KUBE_CONTEXT),command line)
unexport KUBE_CONTEXT
endif

# No target is a file, but these have the names of directories.
.PHONY: docs image test

help:
	@awk -F ':.*## ' '/^### / {print substr($$0, 5)} /^[a-z0-9-]+:.*## / {printf "  make %-18s %s\n", $$1, $$2}' Makefile

# $(call assets,NAME...) are prerequisites that install assets.
assets = $(addprefix asset-,$1)
asset-%: ; @$(ASSET) $* >/dev/null

### Try it
demo: ## mount folders into a running sandbox, on this machine and without a cluster (root)
	@[ "$$(id -u)" = 0 ] || { echo "the demo mounts filesystems, which needs root: become root and repeat this" >&2; exit 1; }
	@echo "compiling the agent and the demo: 2 to 3 minutes on two cores the first time, seconds after that"
	@$(BUILD) -o bin/demo ./internal/dev/demo/cmd
	@bin/demo
quickstart: ## run the coding agent's example on a new kind cluster, or on yours with KUBE_CONTEXT= and REGISTRY= (Docker)
	@tools/quickstart
quickstart-clean: ## remove what `make quickstart` has created, with all stored files
	@tools/quickstart clean

GENERATE_PYTHON = cd python && PYTHONPATH=$$($(ASSET) unasync) $(ASSET) python-test -- python generate.py

### Build
build: ## compile the commands and the runners into bin/
	$(BUILD) -o bin/ ./cmd/...
	@for r in $(RUNNERS); do $(BUILD) -C runners/$$r -ldflags '-s -w' -o $(CURDIR)/bin/node-mounts-$$r . || exit; done
image: ## build the Dockerfile on a private engine: bin/image-ARCH.tar and bin/root-image-ARCH.tar (root)
	@tools/with-docker $(ARCH) tools/build-images $(ARCH) node-mounts bin $(IMAGE) $(TAG) $(IMAGE_FLAGS)
wheel: ## build the Python client into bin/python/ (python3-venv)
	@rm -rf bin/python
	$(ASSET) python-build -- python -m build --quiet --wheel --outdir bin/python python
generate: generate-python ## generate the CRDs from their Go types, and Python's blocking classes
	$(ASSET) controller-gen -- controller-gen object crd paths=./api/... output:crd:dir=charts/node-mounts/files
generate-python:
	$(GENERATE_PYTHON)
docs: ## generate docs/reference/ from the code
	go run ./internal/dev/docgen
site: ## build the documentation site into bin/site/; `make site-serve` previews it (python3-venv)
	$(ASSET) mkdocs -- mkdocs build --strict
site-serve:
	$(ASSET) mkdocs -- mkdocs serve
release: ## build a release into dist/, without publishing or signing (root, micromamba)
	@$(ASSET) release-tools helm -- tools/release $(IMAGE)
publish:
	@$(ASSET) release-tools helm -- tools/publish -sign dist $(patsubst %/,%,$(dir $(IMAGE)))
clean: ## remove bin/ and dist/; downloads stay in ~/.cache/node-mounts
	rm -rf bin dist

### Check
format: ## format every Go file
	$(ASSET) gofumpt -- gofumpt -w .
check: check-format check-modules check-docs check-api check-lint ## check formatting, go.mod files and generated pages; vet and lint
check-format:
	@out=$$($(ASSET) gofumpt -- gofumpt -l .) && [ -z "$$out" ] || { echo "run 'make format' for: $$out"; exit 1; }
# `make test-newest` checks test/kubernetes, which saves downloading Kubernetes' source here.
check-modules:
	@for m in . $(MODULES) tools/apilint; do (set -x; go -C $$m mod tidy -diff) || exit; done
check-docs:
	go run ./internal/dev/docgen -check
check-api:
	$(BUILD) -C tools/apilint -ldflags '-s -w' -o $(CURDIR)/bin/apilint .
	bin/apilint -test=false ./api/...
# Each checkout has its own cache, because cached findings have absolute paths.
check-lint: export GOLANGCI_LINT_CACHE = $(shell $(ASSET) -cache)/lint$(subst /,-,$(CURDIR))
check-lint:
	@for m in . $(MODULES); do (set -x; cd $$m && GOGC=400 GOMEMLIMIT=4GiB $(ASSET) golangci-lint -- golangci-lint run ./...) || exit; done
check-python: PYTHON_EXAMPLES = ../examples/production ../examples/service
check-python: $(call assets,kubernetes helm commands) ## lint, type-check and test the Python client (python3-venv, micromamba)
	$(GENERATE_PYTHON) --check
	cd python && $(ASSET) python-test -- sh -c 'ruff check . $(PYTHON_EXAMPLES) && ruff format --diff . $(PYTHON_EXAMPLES) && mypy'
	cd python && PYTHONPATH=$$($(ASSET) openai-agents):$$($(ASSET) frameworks) $(ASSET) python-test -- \
		mypy $(addprefix src/node_mounts/,deepagents.py openai_agents.py pydantic_ai.py)
	cd python && GOGC=400 $(ASSET) python-test -- pytest -q --junitxml=$(or $(NODE_MOUNTS_LOGS),../bin/logs)/$@.xml -o junit_logging=system-out -o junit_log_passing_tests=false
check-workflows: ## lint the GitHub workflows and the scripts (micromamba)
	$(ASSET) workflow-linters -- actionlint
	$(ASSET) workflow-linters -- shellcheck .ci/run $(addprefix tools/,asset base-images build-images count docker-runc emulate image-index \
		kubernetes-programs publish quickstart release restore-trees root-assets runtimes soak version wine with-docker)
# Not part of `make check`: it needs vuln.go.dev, and its result changes without a commit.
check-vulnerabilities:
	GOOS=linux $(ASSET) govulncheck -- govulncheck ./cmd/... ./api/... ./client/... ./grant/...
	@for r in $(RUNNERS); do (set -x; GOOS=linux $(ASSET) govulncheck -- govulncheck -C runners/$$r ./...) || exit; done
	@for os in darwin windows; do (set -x; GOOS=$$os $(ASSET) govulncheck -- govulncheck ./cmd/node-mounts) || exit; done
# `make check` does not read the files of other systems, so this checks their imports and calls too.
cross:
	@for os in darwin windows; do (set -x; $(ASSET) golangci-lint -- env GOOS=$$os golangci-lint run --tests=false \
		--enable-only depguard,forbidigo,gochecknoinits ./internal/bridge/conn ./internal/bridge/share ./internal/store/storage ./internal/store/table) || exit; done
	GOOS=darwin GOARCH=arm64 $(BUILD) -o /dev/null ./cmd/node-mounts
	GOOS=windows GOARCH=amd64 $(BUILD) -o /dev/null ./cmd/node-mounts
	GOOS=linux GOARCH=arm64 $(BUILD) ./cmd/...
	@for r in $(RUNNERS); do GOOS=linux GOARCH=arm64 $(BUILD) -C runners/$$r -o /dev/null . || exit; done

### Test
test: $(call assets,sqlite python s3server s3) ## run the tests that need no Kubernetes, including those on the kernel (root)
	@tools/test $@ tools/gotest standalone
test-integration: $(call assets,kubernetes minio prometheus s3server s3) ## run the tests that need Kubernetes or a bucket (root, micromamba)
	@tools/test $@ tools/gotest integration
e2e: $(if $(E2E),,e2e-build) ## run the tests on real nodes; E2E="-run TestEachMainFeatureWorks/gVisor" selects some (root, micromamba)
	@tools/e2e $(E2E)
race: $(call assets,kubernetes minio s3server) ## test the concurrent packages with the race detector (root, gcc, micromamba)
	@tools/test $@ tools/race all
race-quick race-workspace: race-%:
	@tools/test $@ tools/race $*
fuzz: ## run every fuzz target for FUZZTIME=10s
	@tools/fuzz $(FUZZTIME)
soak: ## run the rare cases and the full sizes; `make soak-PART` runs one part of `tools/soak list` (root; hours)
	@tools/soak run
soak-%:
	@tools/soak run $*
bench: ## measure, and draw docs/performance.md; test/README.md lists the parts for BENCH= (root)
	go run ./test/bench/publish $(BENCH)

# .ci/run prepares these in a step of their own.
test-integration-build: $(call assets,kubernetes minio prometheus)
	@tools/gotest integration -build
e2e-build: $(call assets,runtimes image test-images python-client frameworks s3server minio runc cni helm registry)
	@tools/e2e-parallel -build

# The soak and the release workflow run these.
stores: test-clouds $(call assets,seaweedfs)
	tools/count $@ go -C runners/s3 test -json -fullpath -count=1 -timeout 20m -run '^TestStores' . -args -all-stores
test-clouds: $(call assets,minio garage fake-gcs-server azurite)
	tools/count $@ go test -json -fullpath -count=1 -timeout 20m -tags stores ./internal/store/storage/bucket
# The oldest Kubernetes has neither user namespaces nor the subresource resize.
test-oldest: asset-kubernetes-oldest
	KUBEBUILDER_ASSETS=$$($(ASSET) kubernetes-oldest)/bin tools/count $@-api go test -json -fullpath -count=1 -timeout 30m \
		-run 'TestTheAPIServer|TestWhoMayUse|TestThePoliciesOn' -skip 'TestThePoliciesOn/./(a_user_namespace|through_resize)' ./api/v1alpha1 ./test/chart
	KUBEBUILDER_ASSETS=$$($(ASSET) kubernetes-oldest)/bin tools/count $@-controllers go test -json -fullpath -count=1 -timeout 30m \
		-run 'TestNoObjectStops|CannotBeDecoded' ./internal/controller/controllercmd
test-newest: asset-kubernetes-newest
	go -C test/kubernetes mod tidy -diff
	KUBEBUILDER_ASSETS=$$($(ASSET) kubernetes-newest) $(MAKE) --keep-going --jobs=1 test-integration check-python e2e
test-wine:
	tools/wine "$$($(ASSET) -cache)/wine"
test-release:
	@tools/e2e -run TestRelease
