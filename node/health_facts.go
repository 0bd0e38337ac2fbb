package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/base/sqlcode"
	"outlog/internal/maintenance/health"
)

// gatherFacts collects the state of the node's components, from memory and from the database.
func (n *Node) gatherFacts(ctx context.Context, now time.Time) health.Facts {
	status := n.Status()
	facts := health.Facts{Now: now}

	n.addDatabaseFacts(ctx, &facts, status.Consumers)
	n.addDiskFacts(ctx, &facts)
	n.addPruningFacts(&facts)

	cursors, err := n.addStoredFacts(ctx, &facts, status.Consumers)
	facts.Database.Unreadable = err
	facts.Relay.Relay = cursors.Relay
	if cursors.Upstream != nil {
		facts.Upstream.Relay = *cursors.Upstream
		n.addUpstreamFacts(ctx, &facts, status)
	}

	// The number of recent crashes is only informational, so an error is ignored.
	facts.Deaths, _ = health.Deaths(ctx, n.db, n.db.Now().Add(-time.Hour), true)

	n.addStreamFacts(ctx, &facts, status)
	return facts
}

// addDatabaseFacts adds whether the database is writable, who holds the writer, and whether the
// file may be damaged.
func (n *Node) addDatabaseFacts(ctx context.Context, facts *health.Facts, consumers []consumer.Status) {
	facts.Database.Since, facts.Database.Unwritable = n.db.Trouble()
	if facts.Database.Unwritable != nil {
		facts.Database.Unwritable = withWriteFailureCause(facts.Database.Unwritable, filepath.Dir(n.db.Path()))
	}

	// An Apply handler runs inside one of outlog's own transactions. If the handler is overdue,
	// the program's code is what holds the writer.
	hasOverdueHandler := slices.ContainsFunc(consumers, func(c consumer.Status) bool { return c.Overdue })
	facts.Database.Holder, facts.Database.HolderSince, _ = n.db.Holder()
	facts.Database.OwnHolder = n.db.HolderIsOwn() && !hasOverdueHandler

	facts.Database.WAL, _ = n.db.WAL(ctx)
	facts.Database.Damaged = n.suspectedDamage().Err()
	facts.Database.Risks = slices.DeleteFunc(n.db.Risks(), sqlcode.IsDamaged)
}

// addDiskFacts adds the size of the log, the state of the disk budget, and the free space.
func (n *Node) addDiskFacts(ctx context.Context, facts *health.Facts) {
	if file, err := os.Stat(n.db.Path()); err == nil {
		facts.Disk.Log = file.Size()
	}

	state := n.budget.currentState(ctx)
	facts.Disk.Records = state.recordBytes
	facts.Disk.IsLimit = state.diskIsLimit
	switch state.level {
	case budgetExhausted:
		facts.Disk.Spent = state.description
	case budgetLow:
		facts.Disk.Narrow = state.description
	}
	if state.level != budgetOK && n.budget.streamDir != "" {
		facts.Disk.Stream, _ = platform.DiskUsage(n.budget.streamDir) // It only improves the advice.
	}

	if space, err := platform.SpaceOf(filepath.Dir(n.db.Path())); err == nil {
		facts.Disk.Free, facts.Disk.Total = space.Free, space.Total
	}
}

// addPruningFacts adds whether pruning is blocked or failing.
func (n *Node) addPruningFacts(facts *health.Facts) {
	if blocker := n.pruner.Blocker(); blocker != nil {
		facts.Unpruned.Since = blocker.Since
		facts.Unpruned.Why, facts.UnprunedAdvice = blocker.Explain()
	}

	facts.Pruning.Since, facts.Pruning.Why = n.pruner.Trouble()
	facts.PruningUntried = !n.pruner.HasRun()
}

// addUpstreamFacts adds the state of the connection to headquarters. It is called if the database
// has a cursor for headquarters.
func (n *Node) addUpstreamFacts(ctx context.Context, facts *health.Facts, status Status) {
	if n.upstreamRelay == nil {
		facts.Upstream.Gone = true // The node is no longer configured as a site.
		return
	}
	if !n.upstream.Connected(ctx) {
		return // upstreamReasons reports a site that has never connected.
	}

	facts.Upstream.Outage = health.Spell{Since: status.Upstream.OutageSince, Why: status.Upstream.LastError}
	facts.Upstream.NeedsPerson = n.upstream.Line().TokenRejected()
	facts.Upstream.Answers = n.upstream.Answers()
}

// addStreamFacts adds the state of the broker, and of the relay or the mirror.
func (n *Node) addStreamFacts(ctx context.Context, facts *health.Facts, status Status) {
	if n.broker != nil && !status.BrokerUp {
		facts.Broker = cmp.Or(status.BrokerReason, "it is down")
	}

	switch {
	case n.relay != nil:
		n.addRelayFacts(ctx, facts, status)
	case n.mirror != nil:
		facts.Relay.Outage = health.Spell{Since: status.Mirror.OutageSince, Why: status.Mirror.LastError}
	}
}

// addRelayFacts adds the relay's progress, and whether consumers can read the relay's stream.
func (n *Node) addRelayFacts(ctx context.Context, facts *health.Facts, status Status) {
	facts.Relay.Outage = health.Spell{Since: status.Relay.OutageSince, Why: status.Relay.LastError}
	facts.Relay.NeedsPerson = status.Relay.NeedsPerson
	facts.Relay.Risk = status.Relay.Risk

	if hasRun := !status.Relay.MovedAt.IsZero(); hasRun {
		facts.Relay.Position = status.Relay.Position
		facts.Relay.Still = facts.Now.Sub(status.Relay.MovedAt)
		facts.Relay.Waits = health.OldestPending(ctx, private.Reader(n.db), status.Relay.Position, n.db.Now())
	}

	// The consumers share one source, so the first failure stands for all.
	for _, c := range status.Consumers {
		if c.SourceDown && facts.Source.Since.IsZero() {
			facts.Source = health.Spell{Since: c.SourceSince, Why: c.SourceError}
		}
	}
}

// withWriteFailureCause tries to write a file in dir, and adds the system's error to err. SQLite's
// own error is too vague: it reports a read-only file system as a "disk I/O error".
func withWriteFailureCause(err error, dir string) error {
	pathErr, ok := errors.AsType[*fs.PathError](platform.TryWrite(dir))
	if ok && !errors.Is(err, pathErr.Err) {
		return fmt.Errorf("%w: %w", err, pathErr.Err)
	}
	return err
}

// consumerFacts joins the stored and the live state of each consumer.
func consumerFacts(stored []health.Consumer, live []consumer.Status) (facts []health.ConsumerFacts) {
	for _, c := range stored {
		facts = append(facts, health.ConsumerFacts{Consumer: c})
	}

	for i := range live {
		status := &live[i]
		index := slices.IndexFunc(facts, func(c health.ConsumerFacts) bool { return c.Name == status.Name })
		if index < 0 { // The consumer has not registered in the database yet.
			index = len(facts)
			facts = append(facts, health.ConsumerFacts{
				Consumer: health.Consumer{Name: status.Name, Paused: status.Paused},
			})
		}
		facts[index].Live = status
	}
	return facts
}

// addStoredFacts fills in facts.Head and facts.Consumers from one snapshot of the database. It
// returns the snapshot's cursors, which include those of the relays.
func (n *Node) addStoredFacts(
	ctx context.Context, facts *health.Facts, live []consumer.Status,
) (health.Cursors, error) {
	tx, err := private.Reader(n.db).BeginTx(ctx, nil)
	if err != nil {
		return health.Cursors{}, err
	}
	defer tx.Rollback()

	cursors, err := health.ReadCursors(ctx, tx, true)
	if err != nil {
		return cursors, err
	}
	if facts.Head, err = health.ReadHead(ctx, tx); err != nil {
		return cursors, err
	}

	facts.Consumers = consumerFacts(cursors.Consumers, live)
	for i := range facts.Consumers {
		c := &facts.Consumers[i]
		c.Limit = n.watch.Limit(c.Name)
		c.Interval = n.rateInterval(c.Name)
		if err := c.ReadWaits(ctx, tx, facts.Now); err != nil {
			return cursors, err
		}
	}
	return cursors, nil
}

// rateInterval returns the time between two calls of a rate-limited consumer, or 0 without a limit.
func (n *Node) rateInterval(name string) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if c := n.findConsumer(name); c != nil && c.rate > 0 {
		return time.Duration(float64(time.Second) / c.rate)
	}
	return 0
}
