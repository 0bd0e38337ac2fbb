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

// overviewPage is the console's start page.
type overview struct {
	admin.Snapshot
	Node     serviceclient.Status
	Readers  []reader  // least healthy first
	Latest   []listed  // newest first
	Troubles []trouble // newest first
	Disk     sizes
}

// diskSizes holds sizes in bytes. An unknown size is -1.
type sizes struct{ Free, Database, WAL int64 }

// These constants limit the lists on the overview.
const (
	latestEvents   = 10
	latestTroubles = 3
)

// titlePrefixes maps a status class to the symbol that shows it in the browser's tab.
var marks = map[string]string{classBad: "✗ ", classWarn: "! ", classGood: "✓ "}

// StatusClass returns the CSS class of the headline.
func (o overview) Mood() string {
	level := o.Level()
	if health.Headline(o.Health) != health.HealthyHeadline {
		// For example, a paused target has the level OK, but the headline should not be green.
		level = max(level, health.Degraded)
	}
	return levelClasses[level]
}

// levelClasses maps a health level to its status class.
var levelClasses = map[health.Level]string{
	health.OK:       classGood,
	health.Degraded: classWarn,
	health.Critical: classBad,
}

// Problems returns the node-wide health reasons that need attention.
func (o overview) Reasons() []node.Reason { return health.NeedingAttention(o.general()) }

// Notices returns the node-wide health reasons that need no attention. The page shows them below
// the targets, so that they do not hide an outage.
func (o overview) Notices() []node.Reason {
	return slices.DeleteFunc(o.general(), func(r node.Reason) bool { return r.Level() != health.OK })
}

// nodeReasons returns the health reasons that are not about a single target or consumer.
func (o overview) general() []node.Reason {
	return slices.DeleteFunc(slices.Clone(o.Health), func(r node.Reason) bool {
		return slices.ContainsFunc(o.Consumers, func(c health.Consumer) bool {
			return r.Component == health.ConsumerComponent(c.Name)
		})
	})
}

// ShowTargetsFirst reports whether a target has a worse problem than any node-wide problem.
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
	o.Node = serviceclient.StatusOf(ctx, c.node)
	o.Disk = sizesOf(ctx, db)

	s, err := admin.ReadStatus(ctx, db)
	if err != nil {
		return o, err
	}
	o.Snapshot = s.With(o.Node.Health)

	o.Readers = readers(ctx, o.Snapshot, o.Node.Stream.Name != "")
	rank := map[string]int{classBad: 0, classWarn: 1, classGood: 2}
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
	// The top of the page already shows the ongoing incidents.
	over := slices.DeleteFunc(p.Troubles, func(t trouble) bool { return t.Ongoing })
	o.Troubles = over[:min(latestTroubles, len(over))]

	found, err := admin.Search{}.Find(ctx, db)
	if err != nil {
		return o, err
	}
	o.Latest, err = withStates(ctx, db, found.Events[:min(latestEvents, len(found.Events))])
	return o, err
}

func sizesOf(ctx context.Context, db *store.DB) sizes {
	s := sizes{Free: -1, Database: -1, WAL: -1}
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
