# `make help` lists the main targets. Those of the tests and benchmarks are in e2e/tests.mk.
# Each target installs the Debian packages that it needs.
SHELL := /bin/bash
GO    ?= go
BIN   := bin/sttcp
export CGO_ENABLED ?= 0
# With the same flags, the program, its tests and the linters share their compiled packages.
export GOFLAGS := $(filter-out -trimpath,$(shell $(GO) env GOFLAGS 2>/dev/null)) -trimpath
# Compilers and linters need less processor time if they collect garbage less often. Tests keep the defaults.
COMPILE = GOGC=400 GOMEMLIMIT=2GiB $(GO)

# The first heading of CHANGELOG.md names the release. Any other build adds the time and hash of its commit.
# VERSION=0.4.1 replaces both.
release_version = $(or $(VERSION),$(shell awk '/^## / { print $$2; exit }' CHANGELOG.md))
build_version   = $(or $(VERSION),$(release_version)+$(shell git log -1 --format=%cd.%h --date=format:%Y%m%d.%H%M%S))
VERSION_SYMBOL := sttcp/cmd/sttcp/internal/cli.version
PREFIX ?= /usr/local

# `$(INSTALL) PACKAGE...` installs the Debian packages that are missing.
INSTALL       := @e2e/install-packages
DEMO_PACKAGES := iproute2 nginx-light haproxy openssh-server vsftpd xinetd inetutils-telnetd
BPF_PACKAGES  := clang llvm libbpf-dev
CGO_PACKAGES  := gcc libc6-dev

.PHONY: build help install release image check demo demo-docker vet lint vulncheck format generate clean

build: ## builds bin/sttcp
	@command -v $(GO) >/dev/null || { \
	  echo 'This needs Go (https://go.dev/dl), but $(GO) is not in PATH. If Go is installed, sudo may have replaced your PATH. Then run:'; \
	  echo '  sudo env "PATH=$$PATH:/usr/sbin:/sbin" make $(MAKECMDGOALS)'; exit 1; } >&2
	@mkdir -p bin
	$(COMPILE) build -ldflags "-X $(VERSION_SYMBOL)=$(build_version)" -o $(BIN) ./cmd/sttcp

help:
	@sed -n 's/^\([a-z-]*\):.* ## /\1\t/p' $(MAKEFILE_LIST) | awk -F '\t' '{ printf "make %-12s %s\n", $$1, $$2 }'
	@echo 'CONTRIBUTING.md and e2e/README.md have the further targets.'

install: build ## installs the program, its manual and its systemd units below PREFIX
	GO=$(GO) configs/package/install.sh $(BIN) '$(DESTDIR)' '$(PREFIX)'

# A release contains Go's standard library, so it is built with this version, whichever is installed. Go downloads it if necessary.
# Raise it when `make vulncheck` names the standard library.
RELEASE_GO ?= go1.27.5
release vulncheck: export GOTOOLCHAIN = $(RELEASE_GO)

# Builds the packages, an SBOM for each architecture, and their checksums into dist.
# The same commit gives the same bytes. An SBOM has the checksum of its generator, so it also depends on
# the architecture of the host that builds it.
# `make release ARCHS=amd64 FORMATS=deb` builds only one package.
ARCHS   ?= amd64 arm64
FORMATS ?= deb rpm
release: export SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct)
release: export TZ = UTC
release: export TREE = bin/release/tree
release: ## builds the .deb and .rpm packages into dist
	rm -rf dist && mkdir dist
	set -e; for arch in $(ARCHS); do \
	  rm -rf bin/release; \
	  GOARCH=$$arch $(COMPILE) build -buildvcs=false -ldflags "-s -X $(VERSION_SYMBOL)=$(release_version)" -o bin/release/sttcp ./cmd/sttcp; \
	  GO=$(GO) configs/package/install.sh bin/release/sttcp $$TREE /usr; \
	  find $$TREE -exec touch -d @$$SOURCE_DATE_EPOCH {} +; \
	  $(GO) tool -modfile=configs/package/sbom.mod cyclonedx-gomod bin -json -std -noserial -notimestamp \
	    -version v$(release_version) -output dist/sttcp_$(release_version)_$$arch.cdx.json bin/release/sttcp; \
	  for format in $(FORMATS); do \
	    ARCH=$$arch VERSION=$(release_version) $(GO) tool -modfile=configs/package/nfpm.mod \
	      nfpm package --config configs/package/nfpm.yaml --packager $$format --target dist; \
	  done; \
	done
	cd dist && export LC_ALL=C && sha256sum sttcp* >SHA256SUMS

# Builds the container image sttcp. Docker compiles the program, so this host needs no Go.
image: ## builds the container image
	docker build -f configs/docker/Dockerfile --build-arg LDFLAGS='-X $(VERSION_SYMBOL)=$(build_version)' -t sttcp .

# With -short, the tests that need root or a package are skipped. The model needs gcc, so it is not compiled.
check: vet ## runs the linters and the tests that need no root
	$(GO) test -short -vet=off ./...

demo: machine ## breaks servers and gateways under open connections, in a minute (root)
	$(INSTALL) $(DEMO_PACKAGES) m4
	$(UNPACK) sendmail sendmail-bin sendmail-cf
	$(GO) build -o bin/demo ./e2e/demo
	@STTCP_BIN=$(CURDIR)/$(BIN) bin/demo

# Tests the image and its capabilities, and runs docker-compose.yml, on a Docker engine of its own, which leaves no files.
demo-docker: build
	$(INSTALL) docker.io docker-compose iproute2 nginx-light curl openssl libcap2-bin
	unshare --mount --net --pid --fork --kill-child --mount-proc configs/docker/demo.sh

vet:
	@out=$$(gofmt -l $$(git ls-files -co --exclude-standard '*.go')); [ -z "$$out" ] || { echo "gofmt would change:"; echo "$$out"; exit 1; }
	$(COMPILE) vet ./...
	$(COMPILE) tool staticcheck ./...

# golangci-lint takes minutes to compile, so `make check` only runs vet.
GOLANGCI_LINT := github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0
C_FILES = $(shell git ls-files '*.c' '*.h')
lint:
	$(INSTALL) clang-format $(CGO_PACKAGES)
	CGO_ENABLED=1 $(COMPILE) run $(GOLANGCI_LINT) run
	@clang-format --dry-run --Werror $(C_FILES)

# Reports the known vulnerabilities that the program's code can reach. It needs the database at vuln.go.dev, so .ci/run leaves it out.
GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0
vulncheck:
	$(COMPILE) run $(GOVULNCHECK) ./cmd/sttcp

# The object file has the C sources' line numbers, so run `make generate` afterwards if one of them has changed.
format:
	$(INSTALL) clang-format
	$(GO) fmt ./...
	@clang-format -i $(C_FILES)

generate: ## compiles the data plane and the protobuf schemas
	$(INSTALL) $(BPF_PACKAGES)
	$(GO) generate ./...

clean:
	rm -rf bin dist

include e2e/tests.mk
