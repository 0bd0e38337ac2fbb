package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/upkeep/retention"
	"outlog/outbox"
	"outlog/store"
)

// ErrDiskBudget is returned by Append when the node has nearly reached Options.MaxDisk,
// or the disk is nearly full. The remaining space is reserved, so that consumers and
// pruning keep working and handlers can still append. The caller should try again later.
// An operator should prune the log or provide more space. ErrDiskBudget matches
// store.ErrUnavailable.
var ErrDiskBudget = fmt.Errorf("%w: the disk budget is used up", store.ErrUnavailable)

// budget watches how much of Options.MaxDisk is used.
type budget struct {
	limit  int64
	dir    string // whose file system must have room
	stream string // directory of the stream, "" if it is not on this machine
	db     *store.DB
	log    *slog.Logger
	state  atomic.Pointer[budgetState]
	blind  retry.Outage // the loop's own

	forgets       bool       // Options.Forget is set
	mu            sync.Mutex // of a measurement
	used, records int64      // as last measured
}

// narrowLook is the age at which an append near the limit measures again, since a backlog may be imported at once.
const narrowLook = 20 * time.Millisecond

// budgetLook is the time between two measurements. The reserve must last that long.
const budgetLook = time.Second

// budgetLevel is how much is left.
type budgetLevel int

const (
	budgetFine   budgetLevel = iota
	budgetNarrow             // less than a tenth of the limit is left before the reserve
	budgetSpent              // only the reserve is left
)

// budgetState is the result of one measurement.
type budgetState struct {
	level budgetLevel
	text  string
	at    time.Time // of the measurement
	// records is the size of the records that only Options.Forget deletes, once they take a
	// quarter of the limit; otherwise 0.
	records int64
}

// reserve is the space that consumers and pruning have left when appends are refused.
func (b *budget) reserve() int64 { return b.limit / 16 }

// stateFor returns the state for the bytes used, and the bytes free on the file system (-1:
// not known). Refused appends are accepted again only when there is a little more room
// than they need, so that the state does not alternate.
func (b *budget) stateFor(used, free int64, before budgetLevel) budgetState {
	left := b.limit - b.reserve() - used
	s := budgetState{text: fmt.Sprintf("%d of %d MiB are used", used>>20, b.limit>>20)}
	if free >= 0 && free-b.reserve() < left {
		left = free - b.reserve()
		s.text = fmt.Sprintf("the file system has %d MiB free, %d MiB are kept in reserve", free>>20, b.reserve()>>20)
	}
	enough := int64(0)
	if before == budgetSpent {
		enough = b.reserve() / 4
	}
	switch {
	case left <= enough:
		s.level = budgetSpent
	case left < b.limit/10:
		s.level = budgetNarrow
	}
	return s
}

// run measures regularly until ctx ends.
func (b *budget) run(ctx context.Context) {
	for b != nil && retry.Pause(ctx, budgetLook) {
		b.blind.Report(ctx, b.log, b.update(ctx), "disk usage cannot be measured", "disk usage is measured again")
	}
}

// update measures the disk usage and updates the state.
func (b *budget) update(ctx context.Context) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	used, free, err := b.measure(ctx)
	if err != nil {
		return err
	}
	now := b.stateFor(used, free, b.last().level)
	if b.records >= b.limit/4 {
		now.records = b.records
	}
	now.at = time.Now()
	b.state.Store(&now)
	b.used = used
	return nil
}

// measureRecords measures the records whenever the bytes used have changed by a 32nd of the limit.
// That may take long, so it has a loop of its own.
func (b *budget) measureRecords(ctx context.Context) {
	var usedThen int64
	for b != nil && !b.forgets && retry.Pause(ctx, 10*budgetLook) {
		b.mu.Lock()
		used := b.used
		b.mu.Unlock()
		if used < b.limit/4 || max(used-usedThen, usedThen-used) < b.limit/32 {
			continue
		}
		if records, _, err := retention.MeasureRecords(ctx, b.db.Reader()); err == nil { // health reports a log that cannot be read
			b.mu.Lock()
			b.records, usedThen = records, used
			b.mu.Unlock()
		}
	}
}

// isNarrow measures again, and reports whether appends are refused or soon will be.
func (b *budget) isNarrow(ctx context.Context) bool {
	return b != nil && b.update(ctx) == nil && b.last().level != budgetFine
}

// last returns the result of the last measurement.
func (b *budget) last() (s budgetState) {
	if b != nil && b.state.Load() != nil {
		s = *b.state.Load()
	}
	return s
}

// measure counts database, write-ahead log and stream. Pages of the database
// that are free are used again before it grows.
func (b *budget) measure(ctx context.Context) (used, free int64, err error) {
	space, err := b.db.Space(ctx)
	if err != nil {
		return 0, 0, err
	}
	wal, err := b.db.WALBytes()
	if err != nil {
		return 0, 0, err
	}
	stream := int64(0)
	if b.stream != "" {
		if stream, err = platform.Used(b.stream); err != nil {
			return 0, 0, err
		}
	}
	free = -1
	if room, err := platform.SpaceOf(b.dir); err == nil {
		free = room.Free
	}
	// Pages in the write-ahead log count twice until a checkpoint: the database will hold them.
	return (space.Pages-space.Free)*space.PageBytes + wal + stream, free, nil
}

// admit refuses an append when only the reserve is left, unless a consumer's handler makes it.
func (b *budget) admit(ctx context.Context) error {
	if s := b.last(); s.level == budgetNarrow && time.Since(s.at) >= narrowLook {
		_ = b.update(ctx) // run reports a failure
	}
	if s := b.last(); s.level == budgetSpent && !outbox.InHandler(ctx) {
		return fmt.Errorf("%w: %s", ErrDiskBudget, s.text)
	}
	return nil
}

// newBudget returns nil without a limit. It measures once, so that the limit applies to the
// first Append.
func newBudget(ctx context.Context, db *store.DB, streamDir string, o Options) (*budget, error) {
	if o.MaxDisk == 0 {
		return nil, nil
	}
	b := &budget{limit: o.MaxDisk, dir: filepath.Dir(db.Path()), stream: streamDir, db: db, forgets: o.Forget != 0, log: o.logger("disk")}
	if o.NoBroker || o.NATS.URL != "" {
		b.stream = ""
	}
	if err := b.update(ctx); err != nil {
		return nil, errors.Join(errors.New("disk budget"), err)
	}
	return b, nil
}
