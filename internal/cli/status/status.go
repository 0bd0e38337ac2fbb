// Package status reads the snapshot of a log from outside its process, for `outlog status` and the
// commands that build on it. It asks the running node for its health, and falls back on what the
// log has saved.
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
	"outlog/internal/base/datadir"
	"outlog/internal/base/human"
	"outlog/internal/base/observe"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/program"
	"outlog/internal/cli/sidecar"
	"outlog/internal/health"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/retention"
	"outlog/internal/service"
	"outlog/store"
)

// Request says which log to read.
type Request struct {
	Log     locate.Log
	Token   string            // The token for the HTTP server of the log's service.
	Config  *sidecar.Settings // nil if the settings are unknown
	Example *service.Plugin   // The built-in application, to which the log may belong.
}

// Document is the output of `outlog status`.
type Document struct {
	Dir   string          `json:"dir"`
	Owner *platform.Owner `json:"owner"` // nil if no node is running
	// Running is the node's live status. It is nil if no node is running, or if the request for it
	// has failed. In the second case, RunningError says why.
	Running      *serviceclient.Status `json:"running"`
	RunningError string                `json:"running_error,omitempty"`
	admin.Snapshot
	// Tenants counts the tenants in each state.
	Tenants map[string]int64 `json:"tenants,omitempty"`
	Bytes   Sizes            `json:"bytes"`
	// WAL describes the write-ahead log, including the running node's oldest open read.
	WAL observe.WAL `json:"wal"`
	// LastBackup is the last sound backup that the node has made by itself, or nil.
	LastBackup *backups.Last `json:"last_backup,omitempty"`

	Waiting      *health.Reason  `json:"-"` // Why an outlog is waiting to start, or nil. Health includes it.
	Program      program.Program `json:"-"`
	At           time.Time       `json:"-"`
	Unresponsive bool            `json:"-"` // The log's owner has announced an address, but did not respond.
}

// Sizes has the disk usage of a log's files, in bytes.
type Sizes struct {
	Database int64 `json:"database"`
	WAL      int64 `json:"wal"`
	Stream   int64 `json:"stream"` // -1 if this user may not read the directory
	// Quarantine is the size of a store that the broker could not start from, and has moved away.
	Quarantine int64 `json:"quarantine"`
	Free       int64 `json:"disk_free"` // -1 if unknown
}

// Read returns the status of a log. db must be that log's database.
func Read(ctx context.Context, db *store.Engine, req Request) (Document, error) {
	doc := Document{Dir: req.Log.Path, At: time.Now(), LastBackup: backups.ReadRecord(db.Path()).Last}
	stored, err := readStoredStatus(ctx, db, req.Log)
	if err != nil {
		return doc, err
	}
	if doc.Program, err = program.Detect(ctx, db, req.Example); err != nil {
		return doc, err
	}

	doc.Owner, err = serviceclient.Owner(req.Log.Database())
	if err != nil {
		return doc, err
	}
	if doc.Owner != nil {
		doc.fetchLiveStatus(ctx, req.Token)
	}

	if doc.Running != nil && doc.Running.Subscriptions != nil {
		stored.Subscriptions = doc.Running.Subscriptions
		doc.Running.Subscriptions = nil // The document lists them only once.
	}

	var reasons []health.Reason
	if doc.Running != nil {
		reasons = slices.Clone(doc.Running.Health)
		// The caller adds its own --dir to the advice, relative to its working directory.
		for i := range reasons {
			reasons[i].Advice = human.RemoveDirFlag(reasons[i].Advice)
		}
	} else if reasons, err = savedReasons(ctx, db, stored, doc.Owner, req.Config); err != nil {
		return doc, err
	}

	doc.Waiting = req.Log.WhyWaiting()
	if doc.Waiting != nil {
		reasons = slices.Insert(reasons, 0, *doc.Waiting)
		slices.SortStableFunc(reasons, func(a, b health.Reason) int { return cmp.Compare(b.Level(), a.Level()) })
	} else if doc.Owner == nil {
		reasons = slices.Insert(reasons, 0, lastStartReasons(db, req.Config)...)
	}
	doc.Snapshot = stored.WithHealth(reasons)
	if lag, isKnown := doc.MirrorLag(); isKnown {
		doc.Relay.LagEvents = lag
	}

	if req.Log.SeesImports(db) {
		if doc.Tenants, err = req.Log.Sidecar.CountTenants(ctx, db, reasons, req.Config); err != nil {
			return doc, err
		}
	}
	if doc.Bytes, err = SizesOf(req.Log); err != nil {
		return doc, err
	}

	// The oldest read of interest is the running node's, and not this command's.
	doc.WAL, err = db.WAL(ctx)
	doc.WAL.Oldest = nil
	if doc.Running != nil {
		doc.WAL.Oldest = doc.Running.OldestReading
	}
	return doc, err
}

// readStoredStatus reads a log's status from its database, and corrects how far the log can be
// pruned. Unless it has an archive, `outlog run` also keeps the events that still wait for the
// log's first target, which admin.ReadStatus does not take into account.
func readStoredStatus(ctx context.Context, db *store.Engine, log locate.Log) (admin.Status, error) {
	status, err := admin.ReadStatus(ctx, db)
	if err != nil {
		return status, err
	}
	if !status.IsRunLog || log.HasRunWithArchive() {
		return status, nil
	}

	holder, err := retention.NoTargetHolder(ctx, db.Reader())
	if holder != nil && holder.Position < status.PrunableThrough {
		status.HeldBy = holder
		status.PrunableThrough = holder.Position
	}
	return status, err
}

// IsWaiting reports whether an outlog is waiting to start, while no other outlog is delivering.
func (d *Document) IsWaiting() bool { return d.Waiting != nil && d.Waiting.Level() == health.Critical }

// AwaitsTarget reports whether pruning is blocked by events that were never offered to a target.
func (d *Document) AwaitsTarget() bool {
	return d.HeldBy != nil && d.HeldBy.Kind == retention.KindNoTarget
}

// fetchLiveStatus requests the running node's status over HTTP. It sets either Running or
// RunningError.
func (d *Document) fetchLiveStatus(ctx context.Context, token string) {
	if d.Owner.Address == "" {
		d.RunningError = "it serves no HTTP"
		return
	}

	live, err := serviceclient.PeerOf(*d.Owner, token).Status(ctx)
	if err != nil {
		_, d.Unresponsive = errors.AsType[*url.Error](err)
		d.RunningError = err.Error()
		return
	}
	d.Running = &live
}

// SizesOf measures the files of a log and the free space on its disk. A size is -1 if this user may
// not read the file, or if the free space is unknown.
func SizesOf(log locate.Log) (sizes Sizes, err error) {
	files := []struct {
		path string
		size *int64
	}{
		{log.Database(), &sizes.Database},
		{log.Database() + "-wal", &sizes.WAL},
		{log.Stream(), &sizes.Stream},
		{log.Stream() + datadir.BadStreamSuffix, &sizes.Quarantine},
	}
	for _, f := range files {
		*f.size, err = platform.DiskUsage(f.path)
		if errors.Is(err, fs.ErrPermission) {
			*f.size = -1
		} else if err != nil {
			return sizes, err
		}
	}

	sizes.Free = -1
	if space, err := platform.SpaceOf(log.Folder()); err == nil {
		sizes.Free = space.Free
	}
	return sizes, nil
}

// RateAdvice returns a note for each target that has recently hit its receiver's rate limit, unless
// its configured `rate` is below that limit. config may be nil.
func (d *Document) RateAdvice(config *sidecar.Settings) (notes []health.Reason) {
	for _, c := range d.Consumers {
		if target, found := config.Target(c.Name); found {
			notes = append(notes, health.RateAdvice(c, target.Rate.PerSecond, d.At)...)
		}
	}
	return notes
}
