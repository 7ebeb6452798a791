# `make demo` shows what the gateway does, `make test` checks everything. Both install missing
# Debian packages.
SHELL := /bin/bash
GO    ?= go
BIN   := bin/sttcp
PACKAGES = $(shell $(GO) list ./...)
export CGO_ENABLED ?= 0
# With the same flags, the program, its tests and the linters share their compiled packages.
export GOFLAGS := $(filter-out -trimpath,$(shell $(GO) env GOFLAGS)) -trimpath
# Compilers and linters need less processor time if they collect garbage less often. Tests keep the defaults.
COMPILE = GOGC=400 GOMEMLIMIT=2GiB $(GO)

# PACKAGE:FILE. deps installs a package if this file of it is missing.
DEPS := gcc:/usr/bin/gcc libc6-dev:/usr/include/stdlib.h nftables:/usr/sbin/nft iproute2:/usr/sbin/ip nginx-light:/usr/sbin/nginx \
        redis-server:/usr/bin/redis-server ethtool:/usr/sbin/ethtool haproxy:/usr/sbin/haproxy wrk:/usr/bin/wrk vsftpd:/usr/sbin/vsftpd curl:/usr/bin/curl \
        clang:/usr/bin/clang llvm:/usr/bin/llvm-strip libbpf-dev:/usr/include/bpf/bpf_helpers.h postgresql:/usr/bin/pg_ctlcluster \
        xinetd:/usr/sbin/xinetd inetutils-telnetd:/usr/sbin/telnetd openssh-server:/usr/sbin/sshd openssh-client:/usr/bin/ssh \
        frr:/usr/lib/frr/bgpd iptables:/usr/sbin/iptables-legacy chromium:/usr/bin/chromium openssl:/usr/bin/openssl python3:/usr/bin/python3

# The first heading of CHANGELOG.md names the release. Any other build adds the time and hash of its commit.
# VERSION=0.1.1 replaces both.
release_version = $(or $(VERSION),$(shell awk '/^## / { print $$2; exit }' CHANGELOG.md))
build_version   = $(or $(VERSION),$(release_version)+$(shell git log -1 --format=%cd.%h --date=format:%Y%m%d.%H%M%S))
VERSION_SYMBOL := sttcp/cmd/sttcp/internal/cli.version
PREFIX ?= /usr/local

.PHONY: deps build install release test test-scenarios test-background test-race test-full test-kernels demo demo-docker pictures bench lint linters generated generate clean

deps:
	@missing=""; for d in $(DEPS); do [ -e "$${d#*:}" ] || [ -e "/usr$${d#*:}" ] || missing="$$missing $${d%%:*}"; done; \
	if [ -n "$$missing" ]; then \
	  [ "$$(id -u)" = 0 ] || { echo "missing packages:$$missing (run as root: apt-get install$$missing)"; exit 1; }; \
	  echo "installing$$missing"; \
	  export DEBIAN_FRONTEND=noninteractive; \
	  printf '#!/bin/sh\nexit 101\n' > /tmp/sttcp-policy-rc.d && chmod +x /tmp/sttcp-policy-rc.d; \
	  made=; [ -e /usr/sbin/policy-rc.d ] || { cp /tmp/sttcp-policy-rc.d /usr/sbin/policy-rc.d; made=1; }; \
	  { apt-get update -qq && apt-get install -y -qq --no-install-recommends $$missing; } >/tmp/sttcp-apt.log 2>&1; rc=$$?; \
	  [ -z "$$made" ] || rm -f /usr/sbin/policy-rc.d; \
	  [ $$rc = 0 ] || { tail -20 /tmp/sttcp-apt.log; exit $$rc; }; \
	fi

build:
	@mkdir -p bin
	$(COMPILE) build -ldflags "-X $(VERSION_SYMBOL)=$(build_version)" -o $(BIN) ./cmd/sttcp

install: build
	GO=$(GO) configs/package/install.sh $(BIN) '$(DESTDIR)' '$(PREFIX)'

# Builds the packages and their checksums into dist. The same commit and version of Go give the same bytes.
# `make release ARCHS=amd64 FORMATS=deb` builds only one package.
ARCHS   ?= amd64 arm64
FORMATS ?= deb rpm
release: export SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct)
release: export TZ = UTC
release: export TREE = bin/release/tree
release:
	rm -rf dist && mkdir dist
	set -e; for arch in $(ARCHS); do \
	  rm -rf bin/release; \
	  GOARCH=$$arch $(COMPILE) build -buildvcs=false -ldflags "-s -X $(VERSION_SYMBOL)=$(release_version)" -o bin/release/sttcp ./cmd/sttcp; \
	  GO=$(GO) configs/package/install.sh bin/release/sttcp $$TREE /usr; \
	  find $$TREE -exec touch -d @$$SOURCE_DATE_EPOCH {} +; \
	  for format in $(FORMATS); do \
	    ARCH=$$arch VERSION=$(release_version) $(GO) tool -modfile=configs/package/nfpm.mod \
	      nfpm package --config configs/package/nfpm.yaml --packager $$format --target dist; \
	  done; \
	done
	cd dist && export LC_ALL=C && sha256sum sttcp* >SHA256SUMS

# Without root, tests that need it are skipped. The packages in SLOW run without the race detector:
# they have no goroutines, or start the gateway as a separate process.
SLOW := sttcp/proxy/servers sttcp/cmd/sttcp/internal/explain sttcp/e2e sttcp/e2e/%
SCENARIOS = $(filter $(SLOW),$(filter-out sttcp/e2e/model,$(PACKAGES)))
# The packages that take longest start first.
LONGEST := sttcp/proxy/datapath sttcp/cmd/sttcp/internal/doctor
RACE = $(LONGEST) $(filter-out $(SLOW) $(LONGEST),$(PACKAGES))

# The scenarios mostly wait, but their timers are real. Work without timers runs beside them with the lowest
# priority, so it gets only the processor time that they leave. `generated` comes first, because it rewrites sources.
test: generated
	@$(MAKE) --no-print-directory build
	@$(MAKE) --no-print-directory -j2 test-scenarios test-background
	@$(MAKE) --no-print-directory test-race

# Two packages run at a time on any machine, each with three scenarios. `linters` runs vet.
test-scenarios:
	STTCP_BIN=$(CURDIR)/$(BIN) $(GO) test -vet=off -count=1 -p 2 -parallel 3 -timeout 30m $(SCENARIOS)

# The last command only compiles the packages of test-race.
test-background:
	nice -n 19 $(MAKE) --no-print-directory linters
	CGO_ENABLED=1 nice -n 19 $(GO) test -count=1 -timeout 30m sttcp/e2e/model
	CGO_ENABLED=1 nice -n 19 env $(COMPILE) list -race -test -export $(RACE) >/dev/null

# By default, each process with the race detector sleeps for a second before it exits.
test-race:
	CGO_ENABLED=1 GORACE=atexit_sleep_ms=50 $(GO) test -race -vet=off -count=1 -p 3 -parallel 3 -timeout 30m $(RACE)

# Runs the tests with all schedules, events and networks. The scenarios also run without the offloads of
# network interfaces, and with two other congestion controls. The control experiment skips what bin/passed
# lists, so that an interrupted run can be repeated. `make clean` deletes this list.
test-full: deps build lint
	CGO_ENABLED=1 STTCP_FULL=1 $(GO) test -count=1 -timeout 3h -v sttcp/e2e/model
	CGO_ENABLED=1 $(GO) test -race -count=1 -timeout 20m $(RACE)
	STTCP_BIN=$(CURDIR)/$(BIN) STTCP_LAB=no-offload,cubic $(GO) test -count=1 -parallel 3 -timeout 20m sttcp/e2e
	STTCP_BIN=$(CURDIR)/$(BIN) STTCP_LAB=bbr $(GO) test -count=1 -parallel 3 -timeout 20m sttcp/e2e
	STTCP_BIN=$(CURDIR)/$(BIN) STTCP_PASSED=$(CURDIR)/bin/passed STTCP_FULL=1 $(GO) test -count=1 -parallel 3 -timeout 3h -v $(SCENARIOS) 2>&1 | grep -vE '^=== (RUN|PAUSE|CONT)'; exit $${PIPESTATUS[0]}
	$(MAKE) applications
	$(MAKE) demo-docker

# Tries every application of docs/APPLICATIONS.md, and writes this document if all outcomes are those of the rows in
# e2e/applications. With CI=true, a test that lacks root fails instead of being skipped.
PYTHON_MODULES := /usr/lib/python3/dist-packages
.PHONY: applications
applications: DEPS += websocketd:/usr/bin/websocketd bc:/usr/bin/bc python3-websockets:$(PYTHON_MODULES)/websockets
applications: DEPS += gunicorn:/usr/bin/gunicorn python3-django:$(PYTHON_MODULES)/django
applications: DEPS += wordpress:/usr/share/wordpress libapache2-mod-php:/usr/share/doc/libapache2-mod-php apache2:/usr/sbin/apache2
applications: DEPS += wordpress-theme-twentytwentythree:/usr/share/wordpress/wp-content/themes/twentytwentythree php-cli:/usr/bin/php
applications: DEPS += sendmail-bin:/usr/libexec/sendmail/sendmail dovecot-imapd:/usr/lib/dovecot/imap inetutils-telnet:/usr/bin/telnet
applications: DEPS += python3-redis:$(PYTHON_MODULES)/redis python3-psycopg2:$(PYTHON_MODULES)/psycopg2
applications: DEPS += mariadb-server:/usr/sbin/mariadbd python3-pymysql:$(PYTHON_MODULES)/pymysql openssl:/usr/bin/openssl
applications: DEPS += mosquitto:/usr/sbin/mosquitto python3-paho-mqtt:$(PYTHON_MODULES)/paho python3-hl7:$(PYTHON_MODULES)/hl7
applications: DEPS += python3-pymodbus:$(PYTHON_MODULES)/pymodbus python3-serial-asyncio:$(PYTHON_MODULES)/serial_asyncio
applications: deps build
	CI=true STTCP_APPLICATIONS=all STTCP_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -parallel 3 -timeout 30m -run TestApplications sttcp/e2e/applications
	$(GO) test -count=1 -run 'TestDocument|TestConfigurations' sttcp/e2e/applications -update

# The plane's main tests, and a cluster over a VLAN and over a bond, on the kernels of Debian 12 and 13.
# They run in virtual machines, which are slow without KVM.
test-kernels: deps build
	CGO_ENABLED=0 $(GO) test -c -o bin/datapath.test ./proxy/datapath
	CGO_ENABLED=0 $(GO) test -c -o bin/e2e.test ./e2e
	for kernel in 6.1 6.12; do CPUS=1 e2e/on-kernel $$kernel e2e/kernels.sh || exit 1; done

demo: deps build
	$(GO) build -o bin/demo ./e2e/demo
	@STTCP_BIN=$(CURDIR)/$(BIN) bin/demo

# Takes the pictures of the status page. The test fills the graphs first, which takes a minute.
pictures: DEPS += fonts-inter:/usr/share/fonts/opentype/inter pngquant:/usr/bin/pngquant
pictures: deps build
	STTCP_BIN=$(CURDIR)/$(BIN) STTCP_PICTURES=$(CURDIR)/bin $(GO) test -count=1 -run '^TestStatusPage$$' ./e2e
	for theme in light dark; do pngquant --force --strip --nofs --output docs/pictures/status-$$theme.png bin/status-$$theme.png || exit 1; done

# Runs docker-compose.yml on a Docker engine of its own, which leaves no files.
demo-docker: DEPS += docker.io:/usr/sbin/dockerd docker-compose:/usr/bin/docker-compose
demo-docker: deps build
	unshare --mount --net --pid --fork --kill-child --mount-proc configs/docker/demo.sh

# Compares direct connections, DNAT, HAProxy in both modes, and the gateway: with the defaults of `protocol: http`, with one
# leg, with two legs, with a session and with the gate.
# BEFORE=PATH adds another build of sttcp to the same run. WAYS=REGEXP and FIGURES=REGEXP select columns and rows.
# LONG=10m instead runs short connections for so long on each way, and prints each second's count.
bench: deps build
	$(GO) build -o bin/bench ./e2e/bench
	STTCP_BIN=$(CURDIR)/$(BIN) bin/bench -columns '$(WAYS)' -rows '$(FIGURES)' $(if $(BEFORE),-before $(BEFORE)) $(if $(LONG),-long $(LONG))

lint: generated linters

linters:
	@out=$$(gofmt -l $$(git ls-files -co --exclude-standard '*.go')); [ -z "$$out" ] || { echo "gofmt would change:"; echo "$$out"; exit 1; }
	$(COMPILE) vet ./...
	$(COMPILE) tool staticcheck ./...

# Fails if the generated files in the repository do not match their sources. It compares bytes, so it needs the version
# of clang that has compiled the committed plane: that of Debian 12.
CLANG_VERSION := 14.0.6
made = proxy/conn/generated.go proxy/datapath/plane_bpfel.go proxy/datapath/plane_bpfel.o $(shell git ls-files '*.pb.go')
generated: deps
	@have=$$(clang -dumpversion); [ "$$have" = $(CLANG_VERSION) ] || { \
	  echo "clang is version $$have, but the committed plane was compiled by $(CLANG_VERSION), and other versions emit other bytes."; \
	  echo "Put clang $(CLANG_VERSION) first in PATH (Debian: apt-get install clang-14; PATH=/usr/lib/llvm-14/bin:\$$PATH)."; \
	  echo "To move the project to $$have: change CLANG_VERSION in the Makefile, and run make generate test-kernels."; exit 1; }
	@was=$$(sha256sum $(made)); $(COMPILE) generate ./... || exit 1; \
	[ "$$was" = "$$(sha256sum $(made))" ] || { echo "go generate changes what is committed"; exit 1; }

generate:
	$(GO) generate ./...

clean:
	rm -rf bin dist
