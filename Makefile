# What people type. Everything says what it installs before it does, and runs as root or by sudo.
MAKEFLAGS += --no-print-directory

CARGO ?= cargo
# Debian's own: the packages that deps installs are for it.
PYTHON ?= /usr/bin/python3
TARGET := $(or $(CARGO_TARGET_DIR),target)
DEBUG := $(TARGET)/debug
RELEASE_DIR := $(TARGET)/release
# hosts and guests need root; what is compiled is the user's, also under sudo
AS_ROOT := $(if $(filter 0,$(shell id -u)),,sudo)
AS_USER := scripts/as-user.sh
# Tests that run as root would leave its files in the checkout.
export PYTHONDONTWRITEBYTECODE := 1
# A user's PATH lacks programs that tests run, such as dnsmasq.
export PATH := $(PATH):/usr/sbin:/sbin

.PHONY: help
help:
	@echo "make demo        a cluster of three hosts on this machine, with a VM that migrates"
	@echo "make demo-down   remove that cluster"
	@echo "make release     the optimised programs, into target/release"
	@echo "make manual      the manual as HTML, into target/manual"
	@echo "make deb         Debian packages of the programs and the manual, into target/packages"
	@echo "make repo        an apt repository of these, into target/repository"
	@echo
	@echo "make check       formats, lints and unit tests: run it before a commit"
	@echo "make test        all that CI runs. K=backup: only tests with that in their names"
	@echo "make test-long   the long tests, first those that passed longest ago. MINUTES=60, K=ceph"
	@echo "make chaos       of these, the simulators with 30,000 more seeds, and the store under faults"
	@echo "make fuzz        the readers of vzdump and sparse vmdk, ten minutes each"
	@echo "make bench       K=store (the default), scale, failover, network, guest, volumes, backup or micro"
	@echo "make fix         format the Rust code"
	@echo "make clean       remove what was built"

# ---- Building

.PHONY: cluster-programs programs build release release-tools webui manual guest python dist-docs deb repo fix clean
SHIPPED := $(addprefix -p pvc-,node backup network cli bootstrap gateway local)
# What a local cluster needs to run VMs.
CLUSTER_PROGRAMS := pvcd pvc-dhcp-event pvc pvc-local
PROGRAMS := $(CLUSTER_PROGRAMS) pvc-backup pvc-bootstrap pvc-api
# $(call programs,NAMES) is a part of `build`.
programs = $(AS_USER) $(CARGO) build --locked --workspace $(addprefix --bin ,$(1))

cluster-programs:
	scripts/install-deps.sh build run
	$(call programs,$(CLUSTER_PROGRAMS))

programs:
	scripts/install-deps.sh build run
	$(call programs,$(PROGRAMS))

# Programs and tests. This runs Clippy too: see scripts/rustc-with-clippy.sh.
build: deps
	$(AS_USER) $(CARGO) clippy --version
	$(AS_USER) $(CARGO) build --config 'build.warnings="deny"' --locked --workspace --all-targets

# xtask writes the man pages. It is in this command so that it shares the libraries.
release:
	scripts/install-deps.sh build
	$(AS_USER) $(CARGO) build --locked --release $(SHIPPED) -p xtask

# The simulators and benchmarks need other features of the libraries than what is shipped, such as tokio's virtual time.
release-tools: deps release
	$(AS_USER) $(CARGO) build --locked --release -p raft-store-server -p pvc-chaos-tests -p pvc-benches

webui: programs
	scripts/install-deps.sh web
	$(AS_USER) scripts/build-webui.sh $(DEBUG)

manual:
	scripts/install-deps.sh manual
	$(AS_USER) $(PYTHON) -m mkdocs build --site-dir $(TARGET)/manual

guest: cluster-programs
	$(AS_USER) $(DEBUG)/pvc-local guest build $(TARGET)/guest

python: deps
	$(AS_USER) $(PYTHON) python/generate.py

dist-docs: deps
	$(AS_USER) $(CARGO) xtask dist

# The packages run on the Debian release that they are built on, and on newer ones.
DEBS := $(TARGET)/packages
deb:
	scripts/install-deps.sh test web
	$(MAKE) release
	$(AS_USER) scripts/build-webui.sh $(RELEASE_DIR)
	$(AS_USER) mkdir -p $(DEBS)
	rm -f $(TARGET)/packages/*.deb
	$(AS_USER) fakeroot debian/rules clean binary PROGRAMS=$(RELEASE_DIR) DEBS=$(DEBS)
	@ls $(DEBS)/*.deb

# SIGN_WITH: a key of gpg, to sign it
repo: deb
	scripts/apt-repository.sh $(TARGET)/packages $(TARGET)/repository

fix:
	$(CARGO) fmt --all

clean:
	$(CARGO) clean

# ---- The demo

.PHONY: demo demo-down
demo: guest
	-scripts/install-deps.sh web
	$(AS_ROOT) $(DEBUG)/pvc-local demo --guest $(TARGET)/guest
	@printf '\nBuilding backups and the web interface. The first time, this takes a few minutes.\n'
	@echo "Meanwhile, you can use the cluster in another terminal."
	@output=$$(nice $(MAKE) webui 2>&1) || { echo "$$output" | tail -n 30; echo "This build failed. The cluster keeps running."; exit 1; }
	@printf '\nThe web interface; this link signs you in:\n    '
	@$(AS_ROOT) $(DEBUG)/pvc-local web --webui webui/dist

demo-down:
	@test -x $(DEBUG)/pvc-local || $(MAKE) cluster-programs
	$(AS_ROOT) $(DEBUG)/pvc-local down

# ---- Tools of the tests

.PHONY: deps tools nextest
deps:
	scripts/install-deps.sh build run test ceph web outside

# Debian 12 has no packages of these. sushy-tools is an independent Redfish server, SeaweedFS an S3 server.
NEXTEST_VERSION := 0.9.143
RUFF_VERSION := 0.17.8
RUFF := $(TARGET)/ruff-$(RUFF_VERSION)/bin/ruff
SUSHY := $(TARGET)/sushy-tools/bin/sushy-emulator
export PVC_WEED := $(abspath $(TARGET))/seaweedfs/bin/weed
export PVC_TOFU := $(abspath $(TARGET))/opentofu/bin/tofu
tools: deps nextest $(RUFF) $(SUSHY) $(PVC_TOFU)

nextest: deps
	@$(NEXTEST) show-config version >/dev/null 2>&1 || { echo "will install with cargo: cargo-nextest $(NEXTEST_VERSION)"; \
		$(AS_USER) $(CARGO) install --locked --debug cargo-nextest@$(NEXTEST_VERSION); }

$(RUFF): PACKAGE := ruff==$(RUFF_VERSION)
$(SUSHY): PACKAGE := sushy-tools==2.2.0
$(RUFF) $(SUSHY): | deps
	@echo "will install with pip, into $(dir $(@D)): $(PACKAGE)"
	$(AS_USER) $(PYTHON) -m venv $(dir $(@D))
	$(AS_USER) $(@D)/pip install --quiet --disable-pip-version-check --only-binary :all: $(PACKAGE)

$(PVC_WEED): PACKAGE := seaweedfs
$(PVC_TOFU): PACKAGE := opentofu
$(PVC_WEED) $(PVC_TOFU):
	@echo "will install with micromamba, into $(dir $(@D)): $(PACKAGE)"
	-$(AS_USER) micromamba create -q -y -p $(dir $(@D)) -c conda-forge $(PACKAGE)

# ---- Checks and tests

.PHONY: lint lint-built check test test-phases test-computing-lane test-waiting-lane test-long test-release test-store-validated fuzz
.PHONY: $(addprefix phase-,tools programs webui build)
# Nothing in a lane must inherit --jobs: cargo would share the two jobs, and a test builds the packages with make.
NO_JOBS := env -u MAKEFLAGS -u MFLAGS
NEXTEST := $(NO_JOBS) $(AS_USER) $(CARGO) nextest
# $(call nextest,PROFILE[,RUNNER]). The profiles are in .config/nextest.toml.
nextest = $(NEXTEST) run --locked --workspace --profile $(1) $(if $(K),--no-tests pass '$(K)') \
	$(if $(2),--config 'target."cfg(unix)".runner = "$(strip $(2))"')
# Cargo runs as the user, and tests that create hosts as root.
# With root's HOME, the tests find the Debian roots that plain sudo has built.
SUDO_RUNNER := $(if $(AS_ROOT)$(SUDO_UID),sudo -E env -u XDG_CACHE_HOME HOME=/root)
# nextest's progress bar would erase sudo's prompt.
ASK_PASSWORD := $(if $(SUDO_RUNNER),$(AS_USER) sudo true;)
# The store's tests need a real fsync, and Debian 13 has /tmp in memory.
ON_DISK := $(SUDO_RUNNER) env TMPDIR=/var/tmp
# With the user's HOME, Chromium would create root's files there.
PYTEST := $(NO_JOBS) $(if $(AS_ROOT),sudo -E env -u XDG_CACHE_HOME HOME=/root "PATH=$(PATH)") $(PYTHON) -m pytest
SERIAL_MAKE := $(NO_JOBS) $(MAKE)
PHASES := $(TARGET)/phases.txt
JUNIT := $(TARGET)/pytest.xml $(TARGET)/pytest-hosts.xml $(patsubst %,target/nextest/%/junit.xml,pure system timing)
phase = /usr/bin/time --quiet --append --output $(PHASES) --format '$(1) %e %U %S %x'

lint: python $(RUFF)
	scripts/lint.sh $(RUFF) $(PYTHON)
	$(PYTHON) -m pyflakes tests benches/system python/*.py python/tests $(filter-out %_pb2.py,$(wildcard python/pvc/*.py))
	cd python && $(PYTHON) -m mypy
	$(AS_USER) $(CARGO) fmt --all --check

check: nextest lint build
	$(DEBUG)/xtask layers
	$(call nextest,quick)

# phase-tools installs the other packages, while the programs are compiled.
test:
	scripts/install-deps.sh build phases
	@$(AS_USER) mkdir -p $(TARGET)
	@rm -f $(PHASES) $(JUNIT)
	@$(call phase,total) $(MAKE) test-phases; status=$$?; scripts/test-report.py $(PHASES) $(JUNIT) && exit $$status

test-phases:
	@$(MAKE) --jobs 2 phase-tools phase-programs
	@$(MAKE) --keep-going --jobs 2 test-computing-lane test-waiting-lane

# Checks that need a build.
lint-built:
	$(DEBUG)/xtask layers
	$(AS_USER) npm --prefix webui --silent run check

phase-tools:
	@$(call phase,tools) $(SERIAL_MAKE) tools python
	@$(if $(K),,$(call phase,lint) $(SERIAL_MAKE) -o python lint)

phase-programs:
	@$(call phase,programs) $(NO_JOBS) $(call programs,$(PROGRAMS) pvc-sim xtask)

phase-webui:
	@$(call phase,webui) $(SERIAL_MAKE) -o programs webui $(if $(K),,lint-built)

phase-build:
	@$(call phase,build) nice -n 19 $(SERIAL_MAKE) build

# $(call pytest,PHASE,MARKERS). With K, it is no failure if pytest finds nothing (5).
pytest = $(call phase,$(1)) sh -c '$(PYTEST) -m "not long and $(2)" --junitxml $(TARGET)/$(1).xml $(if $(K),-k "$(K)" || [ $$? = 5 ])'

# These start no cluster. The pure tests get the processors while the other lane waits.
test-computing-lane: phase-build phase-webui
	@status=0; \
	$(call pytest,pytest,not hosts) || status=1; \
	$(call phase,pure) nice -n 19 $(call nextest,pure) || status=1; \
	exit $$status

# pytest needs only the programs, so it runs while the Rust tests are compiled. nextest then waits for cargo's lock.
test-waiting-lane: phase-webui
	@status=0; \
	$(call pytest,pytest-hosts,hosts) || status=1; \
	$(ASK_PASSWORD) $(call phase,system) $(call nextest,system,$(SUDO_RUNNER)) || status=1; \
	$(call phase,timing) $(call nextest,timing,$(ON_DISK)) || status=1; \
	exit $$status

# The same test programs, with FRRouting, libvirt and so on of the Debian release that this machine does not have.
OTHER_RELEASE := $(shell grep -qs trixie /etc/os-release && echo bookworm || echo trixie)
test-release: nextest programs
	$(AS_ROOT) scripts/debian-root.sh bookworm
	$(AS_ROOT) scripts/debian-root.sh trixie
	$(AS_ROOT) scripts/in-release.sh $(OTHER_RELEASE) sh -c 'apt-get update -qq && $(DEBUG)/pvc-local guest build /run/guest'
	$(call nextest,other-release,$(SUDO_RUNNER) $(CURDIR)/scripts/in-release.sh $(OTHER_RELEASE))
	$(AS_ROOT) scripts/in-release.sh $(OTHER_RELEASE) python3 -m pytest tests/cluster/test_operations_that_meet.py -k stays_sparse

# The store's tests with openraft's own checks, and with more power cuts and writes.
test-store-validated: nextest
	TMPDIR=/var/tmp PVC_POWER_CUTS=$(or $(PVC_POWER_CUTS),600) PVC_CHECKPOINTED_WRITES=1000000 \
		$(NEXTEST) run --locked -p raft-store --cargo-profile validate --profile long

test-long: tools python build webui $(PVC_WEED)
	scripts/install-deps.sh files
	@$(if $(SUDO_RUNNER),CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER='$(SUDO_RUNNER)') \
		scripts/test-long.py --nextest '$(NEXTEST)' --pytest '$(PYTEST)' --target test-release --target test-store-validated \
		--results tests/long-results.csv --logs $(TARGET)/test-long $(if $(MINUTES),--minutes $(MINUTES)) \
		$(K) $(foreach name,$(LONG),$(or $(long-$(name)),$(name)))

fuzz:
	tests/fuzz.py $(TARGET)/fuzz

# ---- Benchmarks: see docs/figures.md

.PHONY: bench figures $(addprefix bench-,store scale micro volumes backup failover network guest)
bench: bench-$(or $(K),store)

# BENCH: more arguments, e.g. BENCH='--parts load --rounds 1'
bench-store: release-tools
	scripts/install-deps.sh bench
	$(AS_ROOT) $(RELEASE_DIR)/pvc-bench --out $(TARGET)/bench.jsonl $(BENCH)

BASELINE := $(TARGET)/baseline/target/release/pvcd
$(BASELINE):
	mkdir -p $(TARGET)/baseline
	git archive 6a78632 | tar -x -C $(TARGET)/baseline
	cd $(TARGET)/baseline && $(CARGO) build --release --locked --target-dir target -p pvc-node

# SIZES: HOSTSxVMS ...
bench-scale: release-tools $(BASELINE)
	$(RELEASE_DIR)/pvc-scale --baseline $(BASELINE) $(SIZES)

bench-micro: deps
	$(CARGO) bench --locked -p pvc-benches

bench-volumes: deps release
	$(AS_ROOT) benches/system/volume-cost.py $(RELEASE_DIR)
	$(AS_ROOT) benches/system/copy-ahead.py $(RELEASE_DIR)

bench-backup: deps release
	$(AS_ROOT) benches/system/backup-cost.py $(RELEASE_DIR)
	$(AS_ROOT) benches/system/backup-scale.py $(RELEASE_DIR)

bench-guest: deps release
	$(AS_ROOT) benches/system/guest-cost.py $(RELEASE_DIR)

# RUNS: how many hosts die, and how many with their BMCs
bench-failover: deps release
	$(AS_ROOT) benches/system/failover.py $(RELEASE_DIR) --runs $(or $(RUNS),20)
	$(AS_ROOT) benches/system/full-host-failover.py $(RELEASE_DIR)

# PARTS: only these, with commas between them; RUNS: of hand-overs and cuts
bench-network: deps release
	$(AS_ROOT) benches/system/network.py $(RELEASE_DIR) --runs $(or $(RUNS),5) $(if $(PARTS),--only $(PARTS))

figures: deps release
	$(AS_ROOT) benches/system/figures.sh

# ---- Aliases

# `make NAME` runs the long tests that have one of these words in their names.
long-api-vms := api_vms
long-backups := backup
long-ceph := ceph
long-chaos := chaos test-store-validated
long-devices := test_devices
long-disasters := disasters
long-hosts := hosts/test_upgrade test_enrollment test_apt_repository
long-images := test_images
long-imports := test_import test_moving_in test_copy_ahead test_guest_layout
long-kvm := test_kvm test_thin_pool
long-layouts := layout addresses_change
long-migrations := migrations_
long-monitoring := test_monitoring test_access
long-test-demo := test_demo
long-test-examples := test_examples
long-tutorial := test_five_hosts test_tutorial test_ordinary_hosts
long-volumes := test_volumes
long-web := test_web
LONG_ALIASES := $(patsubst long-%,%,$(filter long-%,$(.VARIABLES)))
.PHONY: $(LONG_ALIASES) scale demo-build sushy-tools test-packages test-python-cluster
.PHONY: $(addprefix test-,computing store timing on-hosts others python web access hosts)
$(LONG_ALIASES): ; $(MAKE) test-long LONG=$@

scale: bench-scale
demo-build: release
sushy-tools: $(SUSHY)
test-computing: tools build ; $(call nextest,pure)
test-timing: tools build ; $(call nextest,timing,$(ON_DISK))
test-store: tools build ; $(call nextest,default,$(ON_DISK)) -E 'package(raft-store)'
test-on-hosts: tools build ; $(call nextest,system,$(SUDO_RUNNER)) -E 'package(pvc-network) | package(pvc-node)'
test-others: tools python build ; $(call nextest,system,$(SUDO_RUNNER)) -E '!package(pvc-network) & !package(pvc-node)'
test-python: python ; $(PYTHON) -m pytest python/tests
test-python-cluster: python ; cd python && $(PYTHON) -m unittest -v tests.live_cluster
test-web: deps webui ; $(PYTEST) -m "not long" tests/cluster/test_web.py
test-access: deps webui ; $(PYTEST) -m "not long" tests/cluster/test_access.py tests/test_alert_rules.py
test-hosts test-packages: python build webui ; $(PYTEST) tests/hosts/test_packages.py
