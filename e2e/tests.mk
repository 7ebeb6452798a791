# The targets that run tests and benchmarks. The Makefile includes this file, so run them from the top of the repository.
# README.md in this folder says what each is for.
.PHONY: privileges machine testrun lab test test-side-by-side test-units test-race test-model test-promises test-try test-ordinary test-scenarios test-subjects \
        test-experiments test-layout test-timing search test-generated test-kernels test-cards test-arm64 \
        applications ftp-servers pictures bench bench-spread

# `$(UNPACK) NAME PACKAGE...` only unpacks packages, because they conflict with installed packages.
UNPACK        := @e2e/unpack-packages
VM_PACKAGES   := iproute2 nftables ethtool qemu-system-x86 busybox-static cpio kmod
TEST_PACKAGES := $(DEMO_PACKAGES) $(CGO_PACKAGES) nftables iptables ethtool procps curl openssl python3 \
                 redis-server postgresql dovecot-imapd openssh-client ssh-audit rsync socat psmisc prometheus \
                 munin-node python3-psycopg2 python3-paramiko putty-tools dropbear-bin
FULL_PACKAGES := $(TEST_PACKAGES) $(BPF_PACKAGES) frr chromium apache2 libapache2-mod-php gunicorn nodejs
SSH_PACKAGES  := openssh-tests libnet-ssh2-perl libjsch-java default-jdk-headless

privileges:
	@e2e/check-machine

machine: privileges build
	@e2e/check-machine $(BIN)

testrun:
	@$(GO) build -o bin/testrun ./e2e/harness/testrun

# What each target needs that tests the gateway in a lab.
lab: machine testrun

# The tests of these packages start the gateway as a separate process.
SCENARIOS   := sttcp/e2e/scenarios/...
EXPERIMENTS := $(addprefix sttcp/e2e/,parity grayfailures consistency configedits applications)
# These packages have no goroutines, so they gain nothing from the race detector.
SEQUENTIAL := $(addprefix sttcp/,e2e/repository takeover/statefile $(addprefix cluster/,election lease insync role) \
                $(addprefix cmd/sttcp/internal/,doctor explain node/runstate node/reload) \
                $(addprefix proxy/,types/conn dataplane/ipsec dataplane/route servers servers/balance servers/hang servers/queue protocol \
                  $(addprefix protocol/,codec session starttls) \
                  $(addprefix streams/,compare order join/follow join/meter join/pool join/resume) \
                  $(addprefix termination/,keys sshproxy/rsync sshproxy/sftp sshproxy/tee ftpproxy/mirror ftpproxy/wire)))
TOOLS      := sttcp/e2e/harness/...
PACKAGES    = $(shell $(GO) list ./...)
CONCURRENT  = $(filter-out sttcp/e2e/% sttcp/proxy/dataplane/datapath $(SEQUENTIAL),$(PACKAGES))

# A target may set SELECT to `-only FILE`.
TEST = STTCP_BIN=$(CURDIR)/$(BIN) bin/testrun $(SELECT) $(GO) test -vet=off -count=1
# By default, each process with the race detector sleeps for a second before it exits.
TEST_RACE = CGO_ENABLED=1 GORACE=atexit_sleep_ms=50 $(TEST) -race
# `$(PARTS) TARGET...` makes one target after the other, also after a failure, and ends with one summary.
PARTS = @bin/testrun -summarize $(MAKE) --no-print-directory --keep-going --jobs=1 --assume-old=lab

# test-ordinary runs alone, because its cables are relays that would stand still on a busy machine.
test: lab ## runs the unit tests, the model, and a scenario for each promise of the README (root)
	$(INSTALL) $(TEST_PACKAGES)
	$(PARTS) test-side-by-side test-ordinary

# No part judges a time, and most of them wait a lot, so two run side by side. The shortest part is last.
test-side-by-side: lab
	$(PARTS) --jobs=2 test-promises test-model test-units test-race test-try

# The race detector would double the time of datapath's own tests, which get it in test-full-race. In test-race it sees
# that package in the tests of proxy.
test-units: lab
	@$(TEST) -p=2 -parallel=4 -timeout=20m sttcp/proxy/dataplane/datapath $(SEQUENTIAL) $(TOOLS)

test-race: lab
	@$(TEST_RACE) -p=2 -parallel=4 -timeout=20m $(CONCURRENT)

test-model: lab
	@CGO_ENABLED=1 $(TEST) -timeout=20m sttcp/e2e/model

test-promises: private SELECT = -only e2e/promises.txt
test-promises: lab
	@STTCP_TIMERS=patient $(TEST) -p=3 -parallel=2 -timeout=20m $(SCENARIOS)

test-try: lab
	@STTCP_TIMERS=patient $(TEST) -run=Try sttcp/e2e/applications

test-ordinary: lab
	@STTCP_TIMERS=patient STTCP_SHRINK=0 $(TEST) -parallel=3 -timeout=20m sttcp/e2e/ordinarydays

# The short form of every scenario, with the gateway's default timers. Few tests run at a time, because the timers are real.
test-scenarios: lab
	$(INSTALL) $(FULL_PACKAGES)
	$(PARTS) test-subjects test-experiments test-layout

test-subjects: lab
	@$(TEST) -p=2 -parallel=3 -timeout=30m $(SCENARIOS)

ftp-servers:
	$(UNPACK) proftpd proftpd-core
	$(UNPACK) pure-ftpd pure-ftpd pure-ftpd-common

test-experiments: lab ftp-servers
	@$(TEST) -p=1 -parallel=4 -timeout=30m $(EXPERIMENTS)

# This is the only unit test that needs clang.
test-layout: lab
	@STTCP_FULL=1 $(TEST) -run='^TestUpgradeLayout$$' sttcp/proxy/dataplane/datapath

test-timing: private SELECT = -only e2e/timing.txt
test-timing: lab
	$(INSTALL) $(TEST_PACKAGES)
	@STTCP_TIMING=1 $(TEST) -p=1 -parallel=1 -timeout=1h -v $(SCENARIOS) sttcp/e2e/parity sttcp/e2e/grayfailures sttcp/e2e/ordinarydays sttcp/proxy/dataplane/datapath

# PATTERN selects tests. With FULL=all, the search runs the parts of test-full in their exhaustive form.
DURATION ?= 10m
search: lab
	$(INSTALL) $(TEST_PACKAGES)
	@STTCP_BIN=$(CURDIR)/$(BIN) e2e/search $(DURATION) '$(PATTERN)' $(if $(EXHAUSTIVE),$(SEARCHED_PARTS))

# The parts of test-full run the long form of each test instead of its short form. FULL=all gives the exhaustive form, which
# takes hours: see e2e/harness/lab/labtest/form.go.
FULL       ?= 1
EXHAUSTIVE := $(filter all,$(FULL))
FULL_FLAGS := $(if $(EXHAUSTIVE),-timeout=6h -v,-timeout=30m)
TEST_FULL   = STTCP_FULL=$(FULL) $(TEST) $(FULL_FLAGS)

# test-full must end within 100 minutes on two cores. Each part also runs alone. These are their budgets in minutes:
#
#   test-kernels 24   units 15   large 8   scenarios 16   networks 3   parity 9   gray 4   consistency 8   edits 5
#   serialized 1   applications 3   demo-docker 3
FULL_PARTS     := $(addprefix test-full-,units large scenarios networks parity gray consistency edits serialized)
UNIT_PARTS     := $(addprefix test-full-,model packages race)
SEARCHED_PARTS := $(addprefix test-full-,packages large scenarios networks parity consistency edits serialized model)
.PHONY: test-full $(FULL_PARTS) $(UNIT_PARTS)
test-full: lab ## runs everything that a release must pass, in about two hours (root)
	$(PARTS) test-generated test-kernels $(FULL_PARTS) applications demo-docker

# These parts do not depend on the gateway's default timers, so two run side by side.
test-full-units: lab
	$(INSTALL) $(FULL_PACKAGES) clang-format
	$(PARTS) --jobs=2 $(UNIT_PARTS) vet lint

# The model, and the mistakes that it must find.
test-full-model: lab
	$(INSTALL) $(CGO_PACKAGES) iproute2 ethtool
	CGO_ENABLED=1 $(TEST_FULL) sttcp/e2e/model

# The other simulations, and the mistakes that they must find.
test-full-packages: lab
	$(INSTALL) $(FULL_PACKAGES)
	@$(TEST_FULL) -p=1 -parallel=3 $(SEQUENTIAL) $(TOOLS)

# These tests fill large tables or keep both cores busy, so they run one at a time, and without the race detector.
LARGE_UNITS     := '^Test(LargestBudget|Million|ManySourceAddresses|LongResponseNeedsLittleMemory)$$'
LARGE_SCENARIOS := '^Test(Maxima|Largest.*|MillionInCluster|IdleCrowd|CrowdJoins|LongDifferentResponse|ResumeBeyondOneGiB|TLSIdleMemory)$$'
test-full-large: lab
	$(INSTALL) $(TEST_PACKAGES)
	$(TEST_FULL) -p=1 -parallel=1 -run=$(LARGE_UNITS)\|$(LARGE_SCENARIOS) \
	  sttcp/cmd/sttcp/internal/try sttcp/proxy/streams/checkpoint sttcp/proxy/dataplane/datapath $(SCENARIOS)

test-full-race: lab
	$(INSTALL) $(FULL_PACKAGES)
	@STTCP_FULL=$(FULL) $(TEST_RACE) $(FULL_FLAGS) -p=2 -parallel=4 -skip=$(LARGE_UNITS) sttcp/proxy/dataplane/datapath $(CONCURRENT)

# Only the tests in scenarios/stacks link the two libraries, into programs of their own.
test-full-scenarios: lab
	$(INSTALL) $(FULL_PACKAGES) liblwip-dev libslirp-dev $(SSH_PACKAGES)
	$(TEST_FULL) -p=$(if $(EXHAUSTIVE),1,2) -parallel=3 -skip=$(LARGE_SCENARIOS) $(SCENARIOS)

# The scenarios of `make test` without the offloads of network interfaces, and with two congestion controls. FULL=all runs the
# short form of every scenario in this way.
test-full-networks: private SELECT = $(if $(EXHAUSTIVE),,-only e2e/promises.txt)
test-full-networks: lab
	$(INSTALL) $(FULL_PACKAGES)
	STTCP_LAB=no-offload,cubic $(TEST) -p=2 -parallel=3 -timeout=30m $(SCENARIOS)
	STTCP_LAB=bbr $(TEST) -p=2 -parallel=3 -timeout=30m $(SCENARIOS)

# The gateway beside HAProxy and direct connections.
test-full-parity: lab
	$(INSTALL) $(FULL_PACKAGES) inetutils-telnet sendmail-bin sendmail-cf m4 python3-pyftpdlib
	$(TEST_FULL) -parallel=4 sttcp/e2e/parity
	STTCP_TIMERS=patient $(TEST_FULL) -parallel=3 sttcp/e2e/ordinarydays

# All rows of the gray-failure test.
test-full-gray: lab
	$(INSTALL) $(TEST_PACKAGES)
	$(TEST_FULL) -parallel=4 sttcp/e2e/grayfailures

test-full-consistency: lab
	$(INSTALL) iproute2 nftables ethtool redis-server postgresql vsftpd openssh-server rsync socat
	$(TEST_FULL) -parallel=4 sttcp/e2e/consistency

# Each key of the configuration is added, changed and removed under traffic.
test-full-edits: lab
	$(INSTALL) iproute2 nftables ethtool openssh-server
	$(TEST_FULL) -parallel=4 sttcp/e2e/configedits

# Many requests of clients that share an MQTT broker.
test-full-serialized: lab
	$(INSTALL) $(TEST_PACKAGES) mosquitto python3-paho-mqtt
	$(TEST_FULL) -run TestSerialized sttcp/e2e/applications

# Tries every application of docs/TESTED.md, and writes its tables if all outcomes are those of the rows
# in e2e/applications. With CI=true, a test that lacks root fails instead of being skipped.
applications: lab ftp-servers
	$(INSTALL) $(FULL_PACKAGES) websocketd bc python3-websockets python3-django wordpress wordpress-theme-twentytwentythree \
	  php-cli sendmail-bin inetutils-telnet python3-redis mariadb-server \
	  mosquitto python3-paho-mqtt python3-hl7 python3-pymodbus python3-serial-asyncio \
	  dovecot-pop3d ngircd python3-irc cups-daemon cups-client python3-cups nats-server libnats-dev g++ libquickfix-dev \
	  rabbitmq-server python3-pika beanstalkd php-pda-pheanstalk memcached python3-pymemcache python3-pymysql slapd python3-ldap3 \
	  dictd dict-devil spamd rsyslog
	$(UNPACK) exim exim4-daemon-light
	$(UNPACK) postfix postfix
	CI=true STTCP_APPLICATIONS=all $(TEST) -parallel=3 -timeout=30m -run 'TestApplications|TestTry' sttcp/e2e/applications
	STTCP_UPDATE=1 $(GO) test -count=1 -run 'TestDocument|TestConfigurations' sttcp/e2e/applications

# The data plane's main tests, and a cluster over a VLAN and over a bond, on the kernels of Debian 12 and 13; then test-cards
# and test-arm64.
# They run in virtual machines, which are slow without KVM. Each machine needs an idle core, or its tests time out.
KERNELS ?= 6.1 6.12
test-kernels: build
	$(INSTALL) $(VM_PACKAGES)
	CGO_ENABLED=0 $(GO) test -c -o bin/datapath.test ./proxy/dataplane/datapath
	CGO_ENABLED=0 $(GO) test -c -o bin/proof.test ./e2e/scenarios/proof
	CGO_ENABLED=0 $(GO) test -c -o bin/takeover.test ./e2e/scenarios/takeover
	@$(MAKE) --no-print-directory --keep-going --jobs=2 --output-sync $(addprefix on-kernel-,$(KERNELS))
	@$(MAKE) --no-print-directory --keep-going test-cards test-arm64

# The gateway behind emulated network cards. One machine runs at a time, because its clients and servers need the other core.
test-cards: lab
	$(INSTALL) $(VM_PACKAGES) socat nginx-light
	@STTCP_KERNELS='$(KERNELS)' $(TEST) -timeout=30m -run=TestCards sttcp/e2e/networkcards

# The gateway on an emulated arm64 processor.
test-arm64: lab
	$(INSTALL) $(VM_PACKAGES) qemu-system-arm socat nginx-light openssh-server vsftpd
	GOARCH=arm64 $(COMPILE) build -o bin/sttcp-arm64 ./cmd/sttcp
	@STTCP_ARM64=$(CURDIR)/bin/sttcp-arm64 $(TEST) -timeout=30m -run=TestARM64 sttcp/e2e/networkcards

on-kernel-%:
	CPUS=1 e2e/on-kernel $* e2e/kernels.sh

# Fails if the generated files in the repository do not match their sources. It compares bytes, so it needs the version
# of clang that has compiled the committed data plane: that of Debian 12. With another version, it says that it is skipped.
CLANG_VERSION := 14.0.6
made = proxy/types/conn/generated.go proxy/dataplane/datapath/plane_bpfel.go proxy/dataplane/datapath/plane_bpfel.o $(shell git ls-files '*.pb.go')
test-generated:
	$(INSTALL) $(BPF_PACKAGES)
	@have=$$(clang -dumpversion); [ "$$have" = $(CLANG_VERSION) ] || { \
	  echo "SKIPPED test-generated: clang is version $$have, but $(CLANG_VERSION) has compiled the committed data plane, and other versions emit other bytes."; \
	  echo "After a change in proxy/dataplane/bpf, run make generate on Debian 12, for example in the container golang:1.27-bookworm."; \
	  echo "To move the project to $$have: change CLANG_VERSION in e2e/tests.mk, and run make generate test-kernels."; exit 0; }; \
	was=$$(sha256sum $(made)); $(COMPILE) generate ./... || exit 1; \
	[ "$$was" = "$$(sha256sum $(made))" ] || { echo "go generate changes what is committed"; exit 1; }

# Takes the pictures of the status page. The test fills the graphs first, which takes a minute.
pictures: lab
	$(INSTALL) iproute2 ethtool nginx-light chromium fonts-inter pngquant
	STTCP_PICTURES=$(CURDIR)/bin $(TEST) -run '^TestStatusPage$$' ./e2e/scenarios/operator
	for theme in light dark; do pngquant --force --strip --nofs --output docs/pictures/status-$$theme.png bin/status-$$theme.png || exit 1; done

# Compares direct connections, DNAT, HAProxy in both modes, and the gateway: with the defaults of `protocol: http`, with one
# leg, with two legs, with a session, stateful, and with a mask in a cluster. The column "request log" is `protocol: http` with log.requests.
# A second table (FIGURES=processor) has what each proxy costs a processor of its own.
# A third table (FIGURES=Redis) has stateful Redis with and without serialize.
# A fourth table (FIGURES=pause) has the clients' pauses when a machine dies, beside HAProxy with keepalived.
# RUNS=N sets the number of runs or trials of each figure; the default is 5.
# BEFORE=PATH measures each way of the gateway with another build too. WAYS=REGEXP and FIGURES=REGEXP select columns and rows.
# PATHS=1 measures only clients at 40 and 100 ms, also with 1 % loss, with 2 % reordering and without timestamps.
# Its last rows (FIGURES=servers) have a client at 20 ms, and servers of whose packets 1 % come 0.5 ms late, or 0.1 % are lost.
# LONG=10m instead runs short connections for so long on each way, and prints each second's count.
# DEATHS=1 instead measures the death of a machine with 100 and with 1,000 services.
# LISTS=1 instead measures a block list of a million prefixes.
bench: machine ## measures the gateway beside HAProxy (root)
	$(INSTALL) iproute2 nftables ethtool nginx-light haproxy keepalived wrk redis-server openssh-server openssh-client vsftpd curl
	$(GO) build -o bin/bench ./e2e/bench
	STTCP_BIN=$(CURDIR)/$(BIN) bin/bench -columns '$(WAYS)' -rows '$(FIGURES)' $(if $(BEFORE),-before $(BEFORE)) \
	  $(if $(LONG),-long $(LONG)) $(if $(PATHS),-paths) $(if $(DEATHS),-deaths -n 3) $(if $(LISTS),-lists) $(if $(RUNS),-n $(RUNS))

# Measures the processor time of one to four gateways that share an address. KEYS='protocol: http' changes their service.
KEYS ?= legs: 2
bench-spread: machine
	$(INSTALL) iproute2 nginx-light wrk
	$(GO) build -o bin/bench ./e2e/bench
	STTCP_BIN=$(CURDIR)/$(BIN) bin/bench -spread '$(KEYS)'
