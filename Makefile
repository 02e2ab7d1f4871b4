# One command each. Everything lives in .venv; only make and Python 3.14 with venv are needed.
# A command that is repeated costs nothing: set-up is redone only when its inputs change.

# Without PYTHON, scripts/make-venv looks for a supported one.
PYTHON ?=
VENV   := .venv
BIN    := $(VENV)/bin
SEEDS  ?= 200
SITE_TOOLS := build/site-tools
MERMAID := 12.4.0
# The hash of a commit chooses the share of the long tests that `make test-slow` runs.
ROTATION ?= $(shell git rev-parse --short=7 HEAD 2>/dev/null || echo 0)
INSTALL := $(BIN)/python scripts/install.py
# Make expands a whole recipe before it runs the first line, so no $(shell) may need the virtual environment.
CORES   = $(shell getconf _NPROCESSORS_ONLN)
workers = $(shell n=$$(($(CORES) + $(1))); echo $$((n < 12 ? n : 12)))
# Tests of real nodes often wait, hence the extra worker.
WORKERS ?= $(call workers,1)
# Simulator histories depend on Python's hash seed. `python -m sim` uses 0, too.
# This allocator uses huge pages, which speeds up the tests that compute in pytest's own processes.
PYTEST  = PYTHONHASHSEED=0 PYTHONMALLOC=mimalloc MIMALLOC_ALLOW_LARGE_OS_PAGES=1 $(BIN)/pytest --durations=15 $(if $(LEAVE_OPEN),--leave-open)
IN_WORKERS = -n $(WORKERS) --dist loadfile --no-loadscope-reorder --max-worker-restart=0

# Python compiles a module when it is first imported, and has to keep the result.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help docs site setup up check test test-slow test-together test-alone test-figures test-seeds long lint test-programs slow-programs ci-setup test-bytecode bench big cost chaos machine-checks long-outage slow-link sync-cost grow hostile backup-checks overload script-checks soak libraries task-queues telegraf-check redis-suite install-checks upgrade-check release-fixture deploy-checks vm-check container-check sim spread mutants clean

help:
	@echo "make up       set-up, then a three-node cluster on this machine"
	@echo "make setup    only $(BIN)/ringwise"
	@echo "make check    lint, strict types and the quick tests: before each commit"
	@echo "make test     lint, strict types and the tests of every feature"
	@echo "make test-slow  each test that make test leaves out; of the long cases, a share that rotates with the commit"
	@echo "make long     all tests, with the slow ones and more examples: after a change of a protocol (over an hour)"
	@echo "make test-figures  stores the durations and the seeds of the last runs, which make the next ones quicker"
	@echo "make test-seeds  searches and stores a seed for every planted fault of the simulator"
	@echo "make bench    full rates, rates with a p99 below 10 ms, and a lone client, beside Kvrocks and Redis; needs micromamba (over an hour)"
	@echo "make bench READ_MS=1   the same on a disk whose reads take a millisecond; needs a C compiler"
	@echo "make sim SEEDS=200   the simulator"
	@echo "make big      three nodes with 1 and 10 million keys, far more than their memory; needs root (hours)"
	@echo "make cost     instructions of each operation, beside the last release (two minutes); ROWS='SET GET' chooses"
	@echo "make chaos    what clients see while a node fails, eight ways (about ten minutes)"
	@echo "make machine-checks  three machines get more processes and regroup; ten kills of a machine; six machines heal themselves (about seven minutes)"
	@echo "make long-outage  sessions, locks and a queue while a machine is dead for twenty minutes"
	@echo "make slow-link  the rate of the other nodes while one has a narrow link, or loses packets (about six minutes)"
	@echo "make sync-cost  the processor time of a refill and of a return after an outage, beside the last release (about an hour)"
	@echo "make grow     what clients notice while members join, leave and lose a disk (about four minutes)"
	@echo "make hostile  what clients see while others do their worst (about fifteen minutes)"
	@echo "make backup-checks  twelve incremental backups of 1 GB in a real S3 server, kills and overlaps; needs micromamba and 25 GB"
	@echo "make overload  surges, pauses and crowds for each shape of command; needs root, or ARGS='--share 0'"
	@echo "make script-checks  how long other clients wait during large and slow scripts; needs a quiet machine"
	@echo "make soak     whether memory, threads, files, disk and p99 level off under a mixed load (over an hour)"
	@echo "make libraries  whether libraries of five languages give the same results as on Redis; ARGS='--only rq' chooses"
	@echo "make task-queues  Celery, dramatiq, RQ and BullMQ while nodes fail; ARGS='--only rq' chooses"
	@echo "make telegraf-check  whether InfluxDB takes all that Telegraf's Redis input reads from nodes"
	@echo "make redis-suite REDIS_SOURCE=FOLDER   Redis's own tests, from the source of Redis 7.2.6"
	@echo "make install-checks  the installation of everything and of the client alone, from wheels and from a git URL; needs micromamba"
	@echo "make upgrade-check  five nodes are upgraded from the last release, one by one and under load (about three minutes); also with ARGS='--processes 2 --tls --passwords hashes'"
	@echo "make release-fixture RELEASE=COMMIT   has a release write the data that the tests of upgrades open"
	@echo "make deploy-checks  the files in deploy/, in network namespaces; needs root and micromamba (about ten minutes)"
	@echo "make vm-check  the systemd units on arm64, in QEMU; needs root on Debian and micromamba (about ten minutes)"
	@echo "make container-check  the image, the Compose file and systemd's watchdog, in QEMU; needs root on Debian and micromamba (about half an hour)"
	@echo "make mutants  whether the tests notice small mistakes in the files that keep data (hours; goes on where it stopped)"
	@echo "make docs     writes the pages of commands, options and metrics from the code"
	@echo "make site     builds the manual as a site with search in build/site, and fails on a broken link; needs npm"
	@echo "make spread   how evenly keys are placed  make lint            lint and types alone"

setup: $(VENV)/.setup

$(BIN)/python:
	@scripts/make-venv $(VENV) $(PYTHON)

$(VENV)/.setup: pyproject.toml constraints.txt | $(BIN)/python
	@echo "Installing Ringwise into $(VENV)"
	@$(INSTALL) -e .
	@$(BIN)/python -c 'import ringwise.cli.dev, ringwise.runtime.serve'  # or each node would compile it all
	@touch $@

$(VENV)/.test: pyproject.toml constraints.txt | $(BIN)/python
	@echo "Installing Ringwise and its test tools into $(VENV)"
	@$(INSTALL) -e '.[test]'
	@touch $@ $(VENV)/.setup

up: setup
	@exec $(BIN)/ringwise dev

lint: $(VENV)/.test
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/python scripts/generate_blocking_client.py --check

check: lint
	$(BIN)/pytest -q -n auto --no-header tests/test_house.py tests/wire tests/server

test-programs:
	@scripts/debian-packages redis-server redis-tools prometheus curl e2fsprogs btrfs-progs iproute2 libfaketime
	@scripts/install-redis

# Otherwise every worker would compile all tests. The run that follows reports the errors of collection.
test-bytecode: $(VENV)/.bytecode
$(VENV)/.bytecode: $(VENV)/.test
	-@$(BIN)/pytest --collect-only >/dev/null
	@touch $@

test:
	@$(MAKE) --no-print-directory -j3 test-programs test-bytecode lint
	$(PYTEST) $(IN_WORKERS) --record quick

slow-programs: test-programs
	@scripts/install-seaweedfs
	@scripts/debian-packages chromium haproxy prometheus-redis-exporter systemd

test-slow:
	@$(MAKE) --no-print-directory -j1 --keep-going test-together test-alone LEAVE_OPEN=yes; \
	  code=$$?; $(BIN)/python -m tests.running close together alone && exit $$code

# Many of these tests wait for real nodes, so each core gets two workers. More would only keep idle nodes running for longer.
test-together: WORKERS = $(call workers,$(CORES))
test-together: test-bytecode slow-programs
	$(PYTEST) $(IN_WORKERS) --record together --left-out --rotation $(ROTATION) -m 'not alone'

test-alone: $(VENV)/.test slow-programs
	$(PYTEST) --record alone --left-out -m alone

test-figures: $(VENV)/.test
	$(BIN)/python -m tests.running refresh $(or $(FROM),.)

test-seeds: $(VENV)/.test
	$(PYTEST) -n $(CORES) --record seeds --long tests/sim -k 'seeds_find or is_caught or (found and not found_a_bug)'
	$(BIN)/python -m tests.running refresh .

# Targets that run side by side must find everything installed: apt and pip take one caller at a time.
ci-setup: $(VENV)/.test slow-programs
	@scripts/debian-packages valgrind

long: test-bytecode slow-programs
	$(PYTEST) $(IN_WORKERS) --record long --long

bench: $(VENV)/.test
	@scripts/debian-packages redis-server redis-tools
	$(BIN)/python -m bench.capacity $(if $(READ_MS),--read-ms $(READ_MS))
	$(BIN)/python -m checks.compatibility.transaction_speed --only bullmq,celery,lock

cost: $(VENV)/.test
	@scripts/debian-packages valgrind
	$(BIN)/python -m bench.cost $(ROWS)

big: $(VENV)/.test
	$(BIN)/python -m bench.big

chaos: $(VENV)/.test
	$(BIN)/python -m checks.faults.chaos

machine-checks: $(VENV)/.test
	@scripts/debian-packages iproute2
	$(BIN)/python -m checks.membership.aligning
	$(BIN)/python -m checks.faults.machine_kills
	$(BIN)/python -m checks.membership.healing

long-outage: $(VENV)/.test
	@scripts/debian-packages iproute2
	$(BIN)/python -m checks.faults.long_outage $(ARGS)

slow-link: $(VENV)/.test
	@scripts/debian-packages iproute2 nftables
	$(BIN)/python -m checks.faults.slow_link $(ARGS)

sync-cost: $(VENV)/.test
	$(BIN)/python -m checks.membership.sync_cost $(ARGS)

grow: $(VENV)/.test
	$(BIN)/python -m checks.membership.grow

hostile: $(VENV)/.test
	@scripts/debian-packages redis-server redis-tools libfaketime
	$(BIN)/python -m checks.load.hostile

backup-checks: $(VENV)/.test
	@scripts/install-seaweedfs
	$(BIN)/python -m checks.durability.incremental_backups $(ARGS)

overload: $(VENV)/.test
	$(BIN)/python -m checks.load.overload $(ARGS)

script-checks: $(VENV)/.test
	$(BIN)/python -m checks.load.scripts
	$(BIN)/python -m checks.load.slow_scripts

soak: $(VENV)/.test
	$(BIN)/python -m checks.load.soak $(ARGS)

libraries: $(VENV)/.test
	@scripts/debian-packages redis-server
	$(BIN)/python -m checks.compatibility.libraries $(ARGS)

telegraf-check: $(VENV)/.test
	@scripts/debian-packages influxdb
	$(BIN)/python -m checks.compatibility.telegraf

task-queues: $(VENV)/.test
	@scripts/debian-packages redis-server
	$(BIN)/python -m checks.compatibility.task_queues $(ARGS)

redis-suite: $(VENV)/.test
	@scripts/debian-packages tcl
	$(BIN)/python -m checks.compatibility.redis_suite $(or $(REDIS_SOURCE),$(error set REDIS_SOURCE to the source of Redis 7.2.6)) $(ARGS)

install-checks: $(VENV)/.test
	$(BIN)/python -m checks.deploy.install $(ARGS)

upgrade-check: $(VENV)/.test
	$(BIN)/python -m checks.upgrades.upgrade $(ARGS)

release-fixture: $(VENV)/.test
	@scripts/debian-packages libfaketime
	$(BIN)/python -m checks.upgrades.release_fixtures $(or $(RELEASE),$(error set RELEASE to a commit of checks/upgrades/releases.py))

deploy-checks: $(VENV)/.test
	@scripts/debian-packages iproute2 systemd
	@scripts/deploy-tools
	$(BIN)/python -m checks.deploy.deployment
	$(BIN)/python -m checks.deploy.compose --installed
	$(BIN)/python -m checks.deploy.chart --installed --tls --ipv6 --zones
	$(BIN)/python -m checks.deploy.chart_zones

vm-check: $(VENV)/.test
	@scripts/debian-packages debootstrap e2fsprogs qemu-system-arm
	$(BIN)/python -m checks.deploy.virtual_machine

container-check: $(VENV)/.test
	@scripts/debian-packages debootstrap e2fsprogs qemu-system-x86
	$(BIN)/python -m checks.deploy.containers

sim: setup
	$(BIN)/python -m sim --seeds $(SEEDS) $(if $(RESUME),--resume $(RESUME))

docs: setup
	$(BIN)/python -m scripts.generate_reference

$(SITE_TOOLS)/bin/python:
	@scripts/make-venv $(SITE_TOOLS) $(PYTHON)

# Sphinx imports the client for its reference, hence hiredis.
$(SITE_TOOLS)/.setup: Makefile constraints.txt | $(SITE_TOOLS)/bin/python
	@$(SITE_TOOLS)/bin/python scripts/install.py sphinx myst-parser furo hiredis
	@touch $@

$(SITE_TOOLS)/mermaid-$(MERMAID).tgz: | $(SITE_TOOLS)/bin/python
	cd $(SITE_TOOLS) && npm pack --silent mermaid@$(MERMAID)
	mkdir -p $(SITE_TOOLS)/static
	tar -xzf $@ -C $(SITE_TOOLS)/static --strip-components 2 package/dist/mermaid.min.js

# Sphinx checks only the pages that it reads, so each build begins anew.
site: PAGES = .
site: SITE = build/site
site: $(SITE_TOOLS)/.setup $(SITE_TOOLS)/mermaid-$(MERMAID).tgz
	$(SITE_TOOLS)/bin/sphinx-build --quiet --fresh-env --fail-on-warning --conf-dir scripts/site $(PAGES) $(SITE)
	@echo "Open $(SITE)/index.html"

spread: setup
	$(BIN)/python -m bench.spread

mutants: $(VENV)/.test
	nice -n 15 $(BIN)/python -m checks.mutation.mutants

clean:
	rm -rf $(VENV) $(SITE_TOOLS) build/site build/releases .mutants .mypy_cache .ruff_cache .pytest_cache .hypothesis
