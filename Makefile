# Common tasks. A change must pass `make ci`, and a release also `make full`.

.PHONY: build test release machine bench soak picture ci full

build:
	CGO_ENABLED=0 go build -trimpath -ldflags '-s -w' -o outlog .

test:
	go test ./...

# Archives, wheels and packages of the commit's tag, into dist/ (requires npm); TARGETS=linux/amd64 builds one.
release:
	go -C internal/dev/release run . -root $(CURDIR) -out $(CURDIR)/dist $(if $(TARGETS),-targets "$(TARGETS)")

# The packages under a real systemd, in an emulated machine: root on Debian, ten minutes.
machine:
	internal/dev/release/machine/run.sh

# On the disk of this directory, as --help says; ARGS=--quick has shorter rounds.
bench: build
	rm -rf bench.tmp && ./outlog bench --dir bench.tmp $(ARGS); rm -rf bench.tmp

# Runs that are too long for CI: faults of every kind, many orders, random lives of an
# application's file and of a whole deployment, a year in an hour, and 300 sites.
# Use an idle machine: the year bounds the backlog of pruning, which yields to other work, and the
# sites must catch up within two minutes.
soak: build
	./outlog torture --for 10m
	./outlog demo --orders 200000 --kills 20
	go test -timeout 60m -run TestLivesOfASource ./internal/run/intake -lives 150
	go test -timeout 60m -run TestRandomHistories ./internal/run/capture -histories 200
	go test -timeout 4h ./internal/dev/simulation -lives 300
	go test -timeout 90m -v -run TestYear ./internal/dev/simulation -year 1h
	OUTLOG_SOAK=1 OUTLOG_TEST_SEED=$$(date +%s) CI=true go test -timeout 60m -run TestModel ./consumer
	go test -timeout 60m -run 'TestKilled|TestHubOf20GB|TestConsumersKeepUp|TestSmallDisk' ./internal/fleet/headquarters -soak

# The manual's picture of the console (requires chromium and sqlite3).
picture:
	go test -count=1 -run TestPicture ./internal/dev/guide -picture $(CURDIR)/docs/console.png

ci:
	.ci/run

full:
	.ci/full
