package console

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"outlog/internal/admin"
	"outlog/internal/health"
	"outlog/internal/platform"
	"outlog/node"
	"outlog/store"
)

// overview is the first page.
type overview struct {
	admin.Status
	Node     Status
	Dead     []admin.DeadGroup
	MoreDead int           // groups that are not listed
	Latest   []admin.Event // the newest first
	Samples  []node.Sample
	Troubles []trouble // the latest first
	Disk     sizes
}

// sizes are bytes, -1 if they are not known.
type sizes struct{ Free, Database, WAL int64 }

// How many of each the first page lists.
const (
	latestEvents   = 15
	latestTroubles = 5
	deadGroups     = 20
)

// Summary says in a sentence what works and what does not.
func (o overview) Summary() string { return admin.Summary(o.Node.Health) }

// Mood is the colour of the summary.
func (o overview) Mood() string {
	switch {
	case len(o.Node.HeldUp) > 0:
		return "bad"
	case o.Summary() != admin.Well:
		return "warn"
	}
	return "good"
}

// Reasons are those that the page does not show elsewhere: dead letters have their own
// part, with buttons.
func (o overview) Reasons() []node.Reason {
	return slices.DeleteFunc(slices.Clone(o.Node.Health), func(r node.Reason) bool { return r.Symptom == health.Dead })
}

// FirstHeld is the lowest position that the log may still hold.
func (o overview) FirstHeld() int64 { return o.PrunedThrough + 1 }

// Waiting is how many events wait for consumers.
func (o overview) Waiting() (n int64) {
	for _, c := range o.Consumers {
		n += c.LagEvents
	}
	return n
}

// DeadCount is how many dead letters there are.
func (o overview) DeadCount() int64 {
	n := o.Relay.Dead
	for _, c := range o.Consumers {
		n += c.Dead
	}
	return n
}

func (c *console) overview(w http.ResponseWriter, r *http.Request) {
	o, err := c.readOverview(r.Context())
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, http.StatusOK, "overview", map[string]string{"bad": "✗ ", "warn": "! ", "good": "✓ "}[o.Mood()]+o.Summary()+" – outlog", o)
}

func (c *console) readOverview(ctx context.Context) (o overview, err error) {
	db := c.node.Store()
	o.Node, o.Samples, o.Disk = StatusOf(ctx, c.node), c.node.History(), sizesOf(ctx, db)
	if o.Status, err = admin.ReadStatus(ctx, db); err != nil {
		return o, err
	}
	if o.Dead, err = admin.GroupDead(ctx, db, ""); err != nil {
		return o, err
	}
	if o.MoreDead = len(o.Dead) - deadGroups; o.MoreDead > 0 {
		o.Dead = o.Dead[:deadGroups]
	}
	o.MoreDead = max(o.MoreDead, 0)
	p, err := c.readPast(ctx)
	if err != nil {
		return o, err
	}
	o.Troubles = p.Troubles[:min(latestTroubles, len(p.Troubles))]
	found, err := admin.Search{}.Find(ctx, db)
	o.Latest = found.Events[:min(latestEvents, len(found.Events))]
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
