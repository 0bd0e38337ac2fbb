// Package status reads the snapshot of a log from outside its process, for `outlog status` and the commands
// that build on it. It asks the running node for its health, and falls back on what the log has saved.
package status

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"slices"
	"time"

	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/deliver"
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/retention"
	"outlog/internal/service"
	"outlog/internal/service/locate"
	"outlog/internal/service/program"
	"outlog/internal/service/run"
	"outlog/internal/source/intake"
	"outlog/store"
)

// Request says which log to read.
type Request struct {
	Log     locate.Log
	Token   string            // The token for the HTTP server of the log's service.
	Config  *run.Config       // It is nil if the settings are unknown.
	Plugins []*service.Plugin // the built-in applications, to which the log may belong
}

// Document is the output of `outlog status`.
type Document struct {
	Dir   string          `json:"dir"`
	Owner *platform.Owner `json:"owner"` // It is nil if no node is running.
	// Running is the node's live status. It is nil if no node is running, or if the request for it has
	// failed. In the second case, RunningError says why.
	Running      *serviceclient.Status `json:"running"`
	RunningError string                `json:"running_error,omitempty"`
	admin.Snapshot
	// Tenants counts the tenants in each state.
	Tenants map[intake.State]int64 `json:"tenants,omitempty"`
	Bytes   Sizes                  `json:"bytes"`
	// WAL describes the write-ahead log, including the running node's oldest open read.
	WAL store.WAL `json:"wal"`

	Waiting *health.Reason  `json:"-"` // Why an outlog is waiting to start, or nil. Health includes it.
	Program program.Program `json:"-"`
	At      time.Time       `json:"-"`
	Silent  bool            `json:"-"` // The log's owner has announced an address, but did not respond.
}

// Sizes has the disk usage of a log's files, in bytes.
type Sizes struct {
	Database int64 `json:"database"`
	WAL      int64 `json:"wal"`
	Stream   int64 `json:"stream"` // It is -1 if this user may not read the directory.
	// Quarantine is the size of a store that the broker could not start from, and has moved away.
	Quarantine int64 `json:"quarantine"`
	Free       int64 `json:"disk_free"` // It is -1 if unknown.
}

// Read returns the status of a log. db must be that log's database.
func Read(ctx context.Context, db *store.DB, r Request) (Document, error) {
	d := Document{Dir: string(r.Log), At: time.Now()}
	stored, err := readStored(ctx, db, r.Log)
	if err != nil {
		return d, err
	}
	if d.Program, err = program.Of(ctx, db, r.Plugins); err != nil {
		return d, err
	}

	d.Owner, err = serviceclient.Owner(r.Log.Database())
	if err != nil {
		return d, err
	}
	if d.Owner != nil {
		d.ask(ctx, r.Token)
	}

	var reasons []health.Reason
	if d.Running != nil {
		reasons = slices.Clone(d.Running.Health)
		// The caller adds its own --dir to the advice, relative to its working directory.
		for i := range reasons {
			reasons[i].Advice = human.RemoveDirFlag(reasons[i].Advice)
		}
	} else if reasons, err = savedReasons(ctx, db, stored, d.Owner, r.Config); err != nil {
		return d, err
	}

	d.Waiting = run.WhyWaiting(r.Log.Options().Dir)
	if d.Waiting != nil {
		reasons = slices.Insert(reasons, 0, *d.Waiting)
		slices.SortStableFunc(reasons, func(a, b health.Reason) int { return cmp.Compare(b.Level(), a.Level()) })
	}
	d.Snapshot = stored.With(reasons)

	if d.Tenants, err = countTenants(ctx, db, reasons, r.Config); err != nil {
		return d, err
	}
	if d.Bytes, err = SizesOf(r.Log); err != nil {
		return d, err
	}

	// The oldest read of interest is the running node's, and not this command's.
	d.WAL, err = db.WAL(ctx)
	d.WAL.Oldest = nil
	if d.Running != nil {
		d.WAL.Oldest = d.Running.OldestReading
	}
	return d, err
}

func countTenants(ctx context.Context, db *store.DB, reasons []health.Reason, config *run.Config) (map[intake.State]int64, error) {
	redact := func(path string) string { return path }
	if config != nil {
		redact = config.Redact
	}

	stored, err := intake.ListTenants(ctx, db)
	counts := map[intake.State]int64{}
	for _, t := range admin.TenantsWith(stored, reasons, redact) {
		counts[t.State]++
	}
	return counts, err
}

// readStoredStatus returns admin.ReadStatus with one correction: unless it has an archive, `outlog
// run` does not prune events that were never offered to a target.
func readStored(ctx context.Context, db *store.DB, log locate.Log) (admin.Status, error) {
	s, err := admin.ReadStatus(ctx, db)
	if err != nil {
		return s, err
	}
	if !s.Run || run.Archived(log.Folder()) {
		return s, nil
	}

	h, err := retention.NoTargetHolder(ctx, private.Reader(db))
	if h != nil && h.Position < s.PrunableThrough {
		s.HeldBy = h
		s.PrunableThrough = h.Position
	}
	return s, err
}

// IsWaiting reports whether an outlog is waiting to start, while no other outlog is delivering.
func (d *Document) IsWaiting() bool { return d.Waiting != nil && d.Waiting.Level() == health.Critical }

// AwaitsTarget reports whether pruning is blocked by events that were never offered to a target.
func (d *Document) AwaitsTarget() bool {
	return d.HeldBy != nil && d.HeldBy.Kind == retention.KindNoTarget
}

// fetchLiveStatus requests the running node's status over HTTP. It sets either Running or
// RunningError.
func (d *Document) ask(ctx context.Context, token string) {
	if d.Owner.Address == "" {
		d.RunningError = "it serves no HTTP"
		return
	}

	r, err := serviceclient.Peer{Address: d.Owner.Address, Token: token}.Status(ctx)
	if err != nil {
		_, d.Silent = errors.AsType[*url.Error](err)
		d.RunningError = err.Error()
		return
	}
	d.Running = &r
}

// SizesOf measures the files of a log.
func SizesOf(log locate.Log) (s Sizes, err error) {
	files := []struct {
		path string
		size *int64
	}{
		{log.Database(), &s.Database},
		{log.Database() + "-wal", &s.WAL},
		{log.Stream(), &s.Stream},
		{log.Stream() + ".bad", &s.Quarantine},
	}
	for _, f := range files {
		*f.size, err = platform.DiskUsage(f.path)
		if errors.Is(err, fs.ErrPermission) {
			*f.size = -1
		} else if err != nil {
			return s, err
		}
	}

	s.Free = -1
	if room, err := platform.SpaceOf(log.Folder()); err == nil {
		s.Free = room.Free
	}
	return s, nil
}

// RateAdvice returns a note for each target that has recently hit its receiver's rate limit, unless
// its configured `rate` is below that limit.
func (d *Document) RateAdvice(targets []deliver.Spec) (notes []health.Reason) {
	for _, c := range d.Consumers {
		if i := slices.IndexFunc(targets, func(t deliver.Spec) bool { return t.Name == c.Name }); i >= 0 {
			notes = append(notes, health.RateAdvice(c, targets[i].Rate.PerSecond, d.At)...)
		}
	}
	return notes
}
