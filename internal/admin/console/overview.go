package console

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/platform"
	"outlog/internal/maintenance/health"
	"outlog/node"
	"outlog/store"
)

// overview is the first page.
type overview struct {
	admin.Snapshot
	Node     serviceclient.Status
	Readers  []reader  // those in trouble first
	Latest   []listed  // the newest first
	Troubles []trouble // the latest first
	Disk     sizes
}

// sizes are bytes, -1 if they are not known.
type sizes struct{ Free, Database, WAL int64 }

// How many of each the first page lists.
const (
	latestEvents   = 10
	latestTroubles = 3
)

// marks begin the title of a page, so that its tab shows its mood.
var marks = map[string]string{"bad": "✗ ", "warn": "! ", "good": "✓ "}

// Mood returns the colour of the headline.
func (o overview) Mood() string {
	level := o.Level()
	if health.Headline(o.Health) != health.HealthyHeadline { // a paused target is not green
		level = max(level, health.Degraded)
	}
	return colourOf(level)
}

func colourOf(l health.Level) string {
	return map[health.Level]string{health.OK: "good", health.Degraded: "warn", health.Critical: "bad"}[l]
}

// Reasons returns those that need attention and are not about one target or consumer.
func (o overview) Reasons() []node.Reason { return health.NeedingAttention(o.general()) }

// Notices returns the other such reasons. They follow the targets, so that they hide no outage.
func (o overview) Notices() []node.Reason {
	return slices.DeleteFunc(o.general(), func(r node.Reason) bool { return r.Level() != health.OK })
}

func (o overview) general() []node.Reason {
	return slices.DeleteFunc(slices.Clone(o.Health), func(r node.Reason) bool {
		return slices.ContainsFunc(o.Consumers, func(c health.Consumer) bool { return r.Component == health.ConsumerComponent(c.Name) })
	})
}

// Stalled reports whether a target is the worst problem. The targets then come first.
func (o overview) Stalled() bool {
	return len(o.Readers) > 0 && o.Readers[0].Verdict.Level > health.WorstLevel(o.general())
}

func (c *console) overview(w http.ResponseWriter, r *http.Request) {
	o, err := c.readOverview(r.Context())
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, http.StatusOK, "overview", marks[o.Mood()]+o.Headline()+" – outlog", o)
}

func (c *console) readOverview(ctx context.Context) (o overview, err error) {
	db := c.node.Store()
	o.Node, o.Disk = serviceclient.StatusOf(ctx, c.node), sizesOf(ctx, db)
	s, err := admin.ReadStatus(ctx, db)
	if err != nil {
		return o, err
	}
	o.Snapshot = s.With(o.Node.Health)
	o.Readers = readers(ctx, o.Snapshot, o.Node.Stream.Name != "")
	rank := map[string]int{"bad": 0, "warn": 1, "good": 2}
	slices.SortStableFunc(o.Readers, func(a, b reader) int { return rank[a.Mood()] - rank[b.Mood()] })
	for i := range o.Readers {
		if err := o.Readers[i].readRecords(ctx, db, periods[0]); err != nil {
			return o, err
		}
	}
	p, err := c.readHistory(ctx)
	if err != nil {
		return o, err
	}
	over := slices.DeleteFunc(p.Troubles, func(t trouble) bool { return t.Ongoing }) // those are shown at the top
	o.Troubles = over[:min(latestTroubles, len(over))]
	found, err := admin.Search{}.Find(ctx, db)
	if err == nil {
		o.Latest, err = withStates(ctx, db, found.Events[:min(latestEvents, len(found.Events))])
	}
	return o, err
}

func sizesOf(ctx context.Context, db *store.DB) sizes {
	s := sizes{-1, -1, -1}
	if room, err := platform.SpaceOf(filepath.Dir(db.Path())); err == nil {
		s.Free = room.Free
	}
	if f, err := os.Stat(db.Path()); err == nil {
		s.Database = f.Size()
	}
	if wal, err := db.WAL(ctx); err == nil {
		s.WAL = wal.Bytes
	}
	return s
}
