# What people type. Everything says what it installs before it does, and runs as root or by sudo.
.PHONY: help fuzz imports monitoring test-access backups bench-backup sushy-tools layouts kvm tutorial migrations scale test-long test-demo volumes disasters bench-volumes test-packages api-vms webui test-web web ceph devices demo demo-build demo-down deps test check lint chaos bench bench-micro bench-failover bench-network figures fix guest dist-docs python test-hosts images test-release test-computing test-store test-timing test-on-hosts test-others test-python test-python-cluster test-examples hosts deb repo clean

CARGO ?= cargo
# Debian's own: the packages that deps installs are for it.
PYTHON ?= /usr/bin/python3
TARGET := $(or $(CARGO_TARGET_DIR),target)
# hosts and guests need root; what is compiled is the user's, also under sudo
AS_ROOT := $(if $(filter 0,$(shell id -u)),,sudo)
AS_USER := scripts/as-user.sh

help:
	@echo "make demo         a cluster of three hosts on this machine, with a VM in it; says what it installs before it does"
	@echo "make demo-down    clear that cluster away"
	@echo "make test         install what is missing, then the checks and the tests that take minutes"
	@echo "make test-long    what make test leaves out, for some hours; continues where it stopped (LONG: only these targets)"
	@echo "make check        fmt, clippy, the layers and lint: what to run after a change; changes no source"
	@echo "make lint         ruff, mypy and shellcheck on all scripts but those in scripts/lint-exempt.txt"
	@echo "make chaos        20,000 more simulated clusters (PVC_SIM_SEEDS: how many; PVC_SIM_FROM: the first seed), 10,000 of the"
	@echo "                  store alone (PVC_STORE_SEEDS), ten minutes of it in real processes (PVC_PROCESSES_SECONDS), 600 power"
	@echo "                  cuts of whole clusters (PVC_POWER_CUTS), the store's tests with Raft's self-validation, all"
	@echo "                  scenarios and stories, and a million simulated hours of nodes (PVC_AGE_HOURS: more than an hour)"
	@echo "make bench        the store beside Debian's ZooKeeper and etcd; says what it installs. Ends with an error where a goal is missed"
	@echo "make scale        the leader's cost with up to 200 simulated hosts and 20,000 VMs, beside release 0.1.0 (SIZES: HOSTSxVMS ...)"
	@echo "make bench-failover"
	@echo "                  let the host of a guest die, 20 times (RUNS), as often with a dead BMC, and 10 times with Ceph, and measure until it runs elsewhere"
	@echo "make bench-network"
	@echo "                  client networks on a local cluster with a router upstream: what guests notice of a hand-over, a death, a move"
	@echo "make bench-volumes"
	@echo "                  the CPU time of raw imports and exports, beside qemu-img convert"
	@echo "make bench-backup the CPU time of backups and restores, beside restic; a guest's write latency meanwhile"
	@echo "make bench-micro  criterion benches of the parts, held against the last run's"
	@echo "make figures      measure the README's figures on a local cluster"
	@echo "make fix          format"
	@echo "make guest        build the little guest into target/guest"
	@echo "make webui        build the web interface into webui/dist"
	@echo "make web          the web interface in Chromium with Ceph, upgrades, files and 5,000 VMs"
	@echo "make api-vms      the web interface in its two VMs, while they are stopped and replaced, and a host dies"
	@echo "make deb          Debian packages, into target/packages"
	@echo "make repo         an apt repository of them, into target/repository"
	@echo "make dist-docs    man pages and completions of all programs, into target/dist"
	@echo "make python       make the Python package's generated part, python/pvc/v1"
	@echo "make test-hosts   whole Debian 12 and 13 hosts with systemd become a cluster; part of make test"
	@echo "make hosts        the same, then an upgrade of three such hosts under running VMs, in which one of them dies, and a"
	@echo "                  blank server that boots from the network and becomes a node"
	@echo "make images       Debian's own image, made from packages, becomes VMs and another image on a local cluster"
	@echo "make tutorial     the commands of docs/tutorial.md on whole hosts; a replaced host, a shutdown, an upgrade; five coordinators"
	@echo "make layouts      whole hosts get wrong, interrupted and right layouts, and move to another subnet"
	@echo "make kvm          emulated servers with KVM, AppArmor, a bond, a VLAN, a watchdog and a PCI device"
	@echo "make ceph         whole Debian 12 and 13 hosts found one Ceph cluster; then disks, monitors and hosts die under 16 writing VMs"
	@echo "make volumes      every operation on volumes in directories and Ceph, while the host that works on it dies"
	@echo "make migrations   live migrations that are cancelled, lose their link or their target, do not converge, or take many passes"
	@echo "make disasters    the commands of docs/recover.md, on clusters with Ceph and data"
	@echo "make monitoring   power cuts as mail, Prometheus and the incidents tell them; the audit log after 20,000 changes"
	@echo "make imports      VMs of VMware, Proxmox and libvirt, whole, damaged and interrupted; the move of a Python PVC"
	@echo "make fuzz         the readers of vzdump and sparse vmdk, ten minutes each. Needs a C++ compiler"
	@echo "make backups      backups and instant restores of writing guests while daemons die, on both releases and Ceph; single files;"
	@echo "                  S3 with object lock, for which micromamba installs SeaweedFS into target"
	@echo "make devices      LVM thin pools and encrypted OSDs on the disks of an emulated machine (RELEASE=trixie: Debian 13)"
	@echo "make test-release the network's and the daemon's tests with the programs of the other Debian release; part of make test"
	@echo "make test-python  the Python client's tests"
	@echo "make test-python-cluster"
	@echo "                  the same client against the cluster of PVC_CONNECTION, or of the default connection"
	@echo "make test-examples"
	@echo "                  the examples in other languages; needs Node.js, and fetches their packages"

demo-build:
	scripts/install-deps.sh build run
	$(AS_USER) $(CARGO) build --release --locked -p pvc-node -p pvc-backup -p pvc-network -p pvc-cli -p pvc-bootstrap -p pvc-gateway -p pvc-local

webui: demo-build
	scripts/install-deps.sh build web
	$(AS_USER) scripts/build-webui.sh $(TARGET)/release

demo: demo-build
	$(MAKE) -o demo-build webui || echo "The web interface could not be built. The demo goes on without it."
	$(AS_USER) $(TARGET)/release/pvc-local guest build $(TARGET)/guest
	$(AS_ROOT) $(TARGET)/release/pvc-local demo --guest $(TARGET)/guest
	@if [ -e webui/dist/index.html ]; then printf '\nThe web interface; this link signs you in:\n    '; \
		$(AS_ROOT) $(TARGET)/release/pvc-local web --webui webui/dist; fi

demo-down:
	@test -x $(TARGET)/release/pvc-local || $(AS_USER) $(CARGO) build --release --locked -p pvc-local
	$(AS_ROOT) $(TARGET)/release/pvc-local down

deps:
	scripts/install-deps.sh build run test ceph web outside

check: deps lint
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --all-features --locked -- -D warnings
	$(CARGO) xtask layers

# Debian 12 has no ruff, so it comes from PyPI.
RUFF_VERSION := 0.17.5
RUFF_VENV := $(TARGET)/ruff-$(RUFF_VERSION)
$(RUFF_VENV)/bin/ruff: | deps
	@echo "will install with pip, into $(RUFF_VENV): ruff $(RUFF_VERSION)"
	$(AS_USER) $(PYTHON) -m venv $(RUFF_VENV)
	$(AS_USER) $(RUFF_VENV)/bin/pip install --quiet --disable-pip-version-check --only-binary :all: ruff==$(RUFF_VERSION)

# An independent Redfish server for the tests. Debian 12 has no package of it.
SUSHY := $(TARGET)/sushy-tools
sushy-tools: $(SUSHY)/bin/sushy-emulator
$(SUSHY)/bin/sushy-emulator: | deps
	@echo "will install with pip, into $(SUSHY): sushy-tools"
	$(AS_USER) $(PYTHON) -m venv $(SUSHY)
	$(AS_USER) $(SUSHY)/bin/pip install --quiet --disable-pip-version-check --only-binary :all: sushy-tools==2.2.0

lint: python $(RUFF_VENV)/bin/ruff
	scripts/lint.sh $(RUFF_VENV)/bin/ruff $(PYTHON)

# cargo's runner that runs the tests of the packages in PVC_PACKAGES. The documentation has no tests.
ONLY_PACKAGES := $(CURDIR)/scripts/only-packages.sh
# Clippy's driver compiles too, so that lints and test programs come from one compilation.
LINTING := RUSTC_WORKSPACE_WRAPPER=clippy-driver
COMPILE := $(CARGO) build --workspace --all-targets --all-features --locked
test: deps lint sushy-tools test-python
	$(CARGO) fmt --all --check
	$(LINTING) scripts/no-warnings.sh $(COMPILE)
	$(TARGET)/debug/xtask layers
	scripts/build-webui.sh $(TARGET)/debug
	$(LINTING) scripts/side-by-side.sh "$(MAKE) test-others test-hosts" "$(MAKE) test-on-hosts test-web test-access test-release" \
		"nice $(MAKE) test-computing" "nice $(MAKE) test-store"
	$(LINTING) $(MAKE) test-timing

LONG := test-examples test-demo repo images web api-vms hosts tutorial layouts kvm ceph volumes migrations disasters backups monitoring imports devices chaos
test-long:
	@scripts/test-long.sh $(TARGET)/test-long $(LONG)

# The demo under another name, so that a cluster of `make demo` stays.
DEMO := $(AS_ROOT) $(TARGET)/release/pvc-local --name tdemo
test-demo: webui
	$(AS_USER) $(TARGET)/release/pvc-local guest build $(TARGET)/guest
	trap '$(DEMO) down' EXIT; $(DEMO) demo --guest $(TARGET)/guest

# Tests of the first packages need the processors all the time, those of the others wait for programs and for time to pass. So they
# run at the same time, and the first ones yield.
COMPUTING := pvc-chaos-tests pvc-coordinator pvc-model
STORE := raft-store
# These measure pauses in real time, so they run when all others have ended.
TIMING := a_loaded_machine with_a_slow_disk creates_survive_the_killing
SKIP_TIMING := $(addprefix --skip ,$(TIMING))
ON_HOSTS := pvc-network pvc-node
TEST_ONLY := $(CARGO) test --workspace --all-features --locked --tests --no-fail-fast --config 'target."cfg(unix)".runner = "$(ONLY_PACKAGES)"'
test-computing:
	PVC_PACKAGES="$(COMPUTING)" $(TEST_ONLY)
test-store:
	PVC_PACKAGES="$(STORE)" $(TEST_ONLY) -- $(SKIP_TIMING)
test-timing:
	PVC_PACKAGES="$(STORE) $(ON_HOSTS)" $(TEST_ONLY) -- $(TIMING)
test-on-hosts:
	PVC_PACKAGES="$(ON_HOSTS)" $(TEST_ONLY) -- $(SKIP_TIMING)
test-others:
	PVC_PACKAGES="!$(COMPUTING) $(STORE) $(ON_HOSTS)" $(TEST_ONLY)

# The machine's own release is tested by `test`. The same test programs run here, so that nothing is compiled. Unit tests use no
# programs of Debian. The Redfish server is installed for the machine's own Python. xtask's tests share a crate with proto's build
# script: without them, cargo builds that crate with other settings, and then everything again.
OTHER_RELEASE := $(shell grep -qs trixie /etc/os-release && echo bookworm || echo trixie)
test-release: deps
	$(AS_ROOT) scripts/debian-root.sh bookworm
	$(AS_ROOT) scripts/debian-root.sh trixie
	$(AS_ROOT) scripts/in-release.sh $(OTHER_RELEASE) sh -c 'apt-get update -qq && $(TARGET)/debug/pvc-local guest build /run/guest'
	PVC_PACKAGES="$(ON_HOSTS)" $(CARGO) test --workspace --all-features --locked --test '*' --bin xtask \
		--config 'target."cfg(unix)".runner = "$(ONLY_PACKAGES) $(if $(AS_ROOT),sudo -E) $(CURDIR)/scripts/in-release.sh $(OTHER_RELEASE)"' \
		-- --skip redfish:: $(SKIP_TIMING)

NPM := env "PATH=$(PATH)" PVC_PROGRAMS=$(abspath $(TARGET))/debug npm --prefix webui --silent
test-web:
	$(NPM) run check
	$(NPM) test
	$(AS_ROOT) $(NPM) run test:browser

test-access:
	promtool test rules debian/monitoring/alerts-test.yml
	$(AS_ROOT) scripts/access.py $(TARGET)/debug strict_roles accesses_and_refusals single_sign_on the_gateway_reloads_its_certificate

monitoring: deps
	$(COMPILE)
	scripts/build-webui.sh $(TARGET)/debug
	$(AS_ROOT) scripts/monitoring.py $(TARGET)/debug
	$(AS_ROOT) scripts/access.py $(TARGET)/debug changes_outlive_a_power_cut

imports: deps
	$(COMPILE)
	$(AS_ROOT) scripts/imports.py $(TARGET)/debug
	$(AS_ROOT) scripts/moving-in.py $(TARGET)/debug

fuzz:
	scripts/fuzz.py $(TARGET)/fuzz

web: test-packages
	scripts/install-deps.sh files
	scripts/build-webui.sh $(TARGET)/debug
	$(AS_ROOT) $(NPM) run test:large

# The packages have the programs that are compiled for the tests.
test-packages: deps
	$(COMPILE)
	$(TARGET)/debug/pvc-local guest build $(TARGET)/guest
	test -e webui/dist/index.html || scripts/build-webui.sh $(TARGET)/debug
	mkdir -p $(TARGET)/test-packages
	fakeroot debian/rules clean binary PROGRAMS=$(TARGET)/debug DEBS=$(TARGET)/test-packages COMPRESSION=none

test-hosts: test-packages
	$(AS_ROOT) scripts/real-hosts.py --packages $(TARGET)/test-packages --guest $(TARGET)/guest --keep-logs $(TARGET)/real-hosts

tutorial: test-packages
	$(AS_ROOT) scripts/five-hosts.py --packages $(TARGET)/test-packages --keep-logs $(TARGET)/five-hosts
	$(AS_ROOT) scripts/tutorial.py --packages $(TARGET)/test-packages --keep-logs $(TARGET)/tutorial

layouts: test-packages
	$(AS_ROOT) scripts/layout-hosts.py --packages $(TARGET)/test-packages --guest $(TARGET)/guest --keep-logs $(TARGET)/layout-hosts
	PVC_PACKAGES=pvc-local $(TEST_ONLY) -- --ignored --nocapture addresses_change
	$(AS_ROOT) scripts/tutorial.py --layout --packages $(TARGET)/test-packages --keep-logs $(TARGET)/tutorial

kvm: test-packages
	for release in bookworm trixie; do $(AS_ROOT) scripts/kvm-hosts.py --release $$release --packages $(TARGET)/test-packages \
		--guest $(TARGET)/guest --keep-logs $(TARGET)/kvm-hosts || exit 1; done

ceph: test-hosts
	$(AS_ROOT) scripts/ceph-hosts.py --packages $(TARGET)/test-packages --guest $(TARGET)/guest --keep-logs $(TARGET)/ceph-hosts
	$(AS_ROOT) scripts/ceph-site.sh $(TARGET)/debug
	PVC_PACKAGES=pvc-local $(TEST_ONLY) -- --ignored --nocapture --test-threads 1 ceph_faults ceph::daily ceph::replace

volumes: deps
	$(COMPILE)
	for pool in shared own vms; do $(AS_ROOT) scripts/volume-faults.py $(TARGET)/debug $$pool || exit 1; done

migrations: deps
	$(COMPILE)
	PVC_PACKAGES=pvc-local $(TEST_ONLY) -- --ignored --nocapture --test-threads 1 migrations_

disasters: deps
	$(COMPILE)
	PVC_PACKAGES=pvc-local $(TEST_ONLY) -- --ignored --nocapture --test-threads 1 disasters

SEAWEEDFS := $(abspath $(TARGET))/seaweedfs
$(SEAWEEDFS)/bin/weed:
	$(AS_USER) micromamba create -y -p $(SEAWEEDFS) -c conda-forge seaweedfs

backups: deps $(SEAWEEDFS)/bin/weed
	scripts/install-deps.sh files
	$(COMPILE)
	PVC_WEED=$(SEAWEEDFS)/bin/weed PVC_PACKAGES=pvc-backup $(TEST_ONLY) -- --ignored
	for pool in shared vms; do $(AS_ROOT) env PVC_WEED=$(SEAWEEDFS)/bin/weed scripts/backup-faults.py $(TARGET)/debug $$pool || exit 1; done
	$(AS_ROOT) scripts/in-release.sh $(OTHER_RELEASE) scripts/backup-faults.py $(TARGET)/debug shared

bench-backup: deps demo-build
	$(AS_ROOT) scripts/backup-cost.py $(TARGET)/release

# An emulated machine is too slow for a debug build.
devices: deps demo-build
	$(AS_ROOT) scripts/devices.sh $(TARGET)/release $(RELEASE)

api-vms: deps
	$(COMPILE)
	scripts/build-webui.sh $(TARGET)/debug
	PVC_PACKAGES=pvc-local $(TEST_ONLY) -- --ignored --nocapture api_vms

images: demo-build
	$(AS_ROOT) scripts/images.sh $(TARGET)/release

hosts: test-hosts
	$(AS_ROOT) scripts/upgrade-hosts.py --packages $(TARGET)/test-packages --guest $(TARGET)/guest --keep-logs $(TARGET)/upgrade-hosts
	$(AS_ROOT) scripts/enroll-hosts.py --packages $(TARGET)/test-packages --keep-logs $(TARGET)/enroll-hosts
	$(AS_ROOT) scripts/enroll-hosts.py --uefi --mirror --packages $(TARGET)/test-packages --keep-logs $(TARGET)/enroll-hosts

chaos: deps
	$(CARGO) build --release --locked -p raft-store-server -p pvc-chaos-tests
	$(TARGET)/release/pvc-sim seeds \
		--from $(or $(PVC_SIM_FROM),60) --count $(or $(PVC_SIM_SEEDS),20000) --jobs $(shell nproc)
	$(TARGET)/release/pvc-sim scenarios --jobs $(shell nproc)
	for seed in 1 2 3; do $(TARGET)/release/pvc-sim stories | \
		xargs -P $(shell nproc) -I NAME $(TARGET)/release/pvc-sim story NAME --seed $$seed || exit 1; done
	$(TARGET)/release/pvc-sim ages --seed $(or $(PVC_AGES_SEED),1) --node-hours $(or $(PVC_AGE_HOURS),1000000) --jobs $(shell nproc)
	PVC_POWER_CUTS=$(or $(PVC_POWER_CUTS),600) PVC_CHECKPOINTED_WRITES=1000000 $(CARGO) test -p raft-store --all-features --locked --profile validate
	$(TARGET)/release/pvc-sim store-seeds \
		--from $(or $(PVC_STORE_FROM),60) --count $(or $(PVC_STORE_SEEDS),10000) --jobs $(shell nproc)
	$(TARGET)/release/pvc-sim store-calm --seed 1 --seconds 3600
	$(AS_ROOT) $(TARGET)/release/pvc-sim processes \
		--seed $(or $(PVC_PROCESSES_SEED),$(shell date +%s)) --seconds $(or $(PVC_PROCESSES_SECONDS),600)

# BENCH: more arguments, e.g. BENCH='--parts load --rounds 1'
bench:
	scripts/install-deps.sh build run test bench
	$(AS_USER) $(CARGO) build --release --locked -p raft-store-server -p pvc-node -p pvc-benches
	$(AS_ROOT) $(TARGET)/release/pvc-bench --out $(TARGET)/bench.jsonl $(BENCH)

BASELINE := $(TARGET)/baseline/target/release/pvcd
$(BASELINE):
	mkdir -p $(TARGET)/baseline
	git archive 6a78632 | tar -x -C $(TARGET)/baseline
	cd $(TARGET)/baseline && $(CARGO) build --release --locked --target-dir target -p pvc-node

scale: deps $(BASELINE)
	$(CARGO) build --release --locked -p pvc-node -p pvc-benches
	$(TARGET)/release/pvc-scale --baseline $(BASELINE) $(SIZES)

bench-volumes: demo-build
	$(AS_ROOT) scripts/volume-cost.py $(TARGET)/release

bench-micro: deps
	$(CARGO) bench --locked -p pvc-benches

# RUNS: how many hosts die, and how many with their BMCs
bench-failover: demo-build
	scripts/install-deps.sh test
	$(AS_USER) $(TARGET)/release/pvc-local guest build $(TARGET)/guest
	$(AS_ROOT) scripts/failover.py --runs $(or $(RUNS),20) --guest $(TARGET)/guest

# PARTS: only these, with commas between them; RUNS: of hand-overs and cuts
bench-network: demo-build
	scripts/install-deps.sh test
	$(AS_USER) $(TARGET)/release/pvc-local guest build $(TARGET)/guest
	$(AS_ROOT) scripts/network.py --runs $(or $(RUNS),5) --guest $(TARGET)/guest $(if $(PARTS),--only $(PARTS))

figures: demo-build
	$(AS_ROOT) scripts/figures.sh

fix:
	$(CARGO) fmt --all

guest: deps
	$(AS_USER) $(CARGO) run --release --locked -p pvc-local -- guest build $(TARGET)/guest

dist-docs: deps
	$(CARGO) run -q -p xtask --features dist --locked -- dist

python: deps
	$(AS_USER) $(PYTHON) python/generate.py

test-python: python
	$(PYTHON) -m pyflakes scripts python/*.py python/tests $(filter-out %_pb2.py,$(wildcard python/pvc/*.py))
	cd python && $(PYTHON) -m mypy
	cd python && ../$(AS_USER) $(PYTHON) -m unittest discover -t . -s tests

test-python-cluster: python
	cd python && $(PYTHON) -m unittest -v tests.live_cluster

test-examples: python
	cd docs/examples/node && ../../../$(AS_USER) npm install --no-package-lock --no-audit --no-fund --ignore-scripts
	cd python && ../$(AS_USER) $(PYTHON) -m unittest -v tests.example_node

clean:
	$(CARGO) clean

# The packages run on the Debian release that they are built on, and on newer ones.
DEBS := $(TARGET)/packages
deb:
	scripts/install-deps.sh build test web
	mkdir -p $(DEBS)
	$(AS_USER) fakeroot debian/rules clean binary DEBS=$(DEBS)
	@ls $(DEBS)/*.deb

# SIGN_WITH: a key of gpg, to sign it
repo: deb
	scripts/apt-repository.sh $(TARGET)/packages $(TARGET)/repository
