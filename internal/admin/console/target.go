package console

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/store"
)

// consumerCard is a target, a consumer or a relay, as the overview and its own page show it.
type reader struct {
	admin.Row
	Target   Target // zero unless it is a configured target
	Progress parked.Progress
	Chart    chart
}

// StatusClass returns the CSS class for the consumer's health.
func (p reader) Mood() string {
	switch {
	case p.Verdict.Level == health.Critical:
		return classBad
	case p.Verdict.Level != health.OK, p.Label() != health.Healthy:
		return classWarn
	}
	return classGood
}

// Label returns the consumer's state in a word or two.
func (p reader) Label() string {
	if p.Verdict.State == health.Healthy && !p.Running {
		return "not running"
	}
	return p.Verdict.State
}

// consumerCards returns a card for each consumer of a snapshot, followed by those for its relays.
func readers(ctx context.Context, s admin.Snapshot, stream bool) []reader {
	var consumers, relays []reader
	for _, r := range s.Rows() {
		publishes := stream && !s.Relay.Mirror
		switch {
		case !r.IsRelay():
			consumers = append(consumers, reader{Row: r, Target: targetOf(ctx, r.Name)})
		case r.Name == parked.Upstream:
			relays = append(relays, reader{Row: r, Target: Target{Kind: "sends to headquarters"}})
		case publishes || r.Dead > 0:
			relays = append(relays, reader{Row: r, Target: Target{Kind: "publishes to the stream"}})
		}
	}

	for i := range relays {
		relays[i].Verdict.Reasons = nil // The top of the overview already shows them.
	}
	return append(consumers, relays...)
}

// readStats reads the consumer's latest results, and its chart for the given period.
func (p *reader) readRecords(ctx context.Context, db *store.DB, over period) (err error) {
	if p.Progress, err = parked.ReadProgress(ctx, private.Reader(db), p.Name); err != nil {
		return err
	}
	p.Chart, err = readChart(ctx, db, p.Name, over)
	return err
}

// targetPage is the page of one target, consumer or relay.
type targetPage struct {
	reader
	Resendable  bool
	NextAttempt time.Time
	Errors      []errorGroup
	MoreErrors  int
	Tabs        []tab
	Periods     []period
	List        delivery.Page
	Deliveries  []delivery.Delivery
	Next        int // 0 on the last page
}

// errorGroup counts the events that have the same error and the same state, failing or dead.
type errorGroup struct {
	admin.DeadGroup
	State delivery.State
}

// tab filters the list of deliveries by state.
type tab struct {
	State delivery.State
	Count string // "" if it is not counted
}

const (
	deliveriesPerPage = 25
	errorGroups       = 8
)

func (c *console) target(w http.ResponseWriter, r *http.Request) {
	p, err := c.readTarget(r)
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, http.StatusOK, "target", marks[p.Mood()]+p.Name+": "+p.Label()+" – outlog", p)
}

func (c *console) readTarget(r *http.Request) (*targetPage, error) {
	ctx := r.Context()
	db := c.node.Store()
	name := r.PathValue("name")
	query := r.URL.Query()

	s, err := admin.ReadStatus(ctx, db)
	if err != nil {
		return nil, err
	}
	all := readers(ctx, s.With(c.node.Health(ctx)), c.node.Broker() != nil)
	i := slices.IndexFunc(all, func(p reader) bool { return p.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("%w: %s", consumer.ErrUnknown, name)
	}

	p := &targetPage{reader: all[i], Periods: periods}
	if err := p.readRecords(ctx, db, periodOf(query.Get("period"))); err != nil {
		return nil, err
	}
	if p.Resendable, err = admin.Resendable(ctx, private.Reader(db), name); err != nil {
		return nil, err
	}
	if s.Run {
		if p.Recent, err = delivery.CountRecent(ctx, private.Reader(db), name, p.Position); err != nil {
			return nil, err
		}
	}

	if p.NextAttempt, err = delivery.NextAttempt(ctx, private.Reader(db), name); err != nil {
		return nil, err
	}
	if probe := p.Progress.NextProbeAt; probe.After(db.Now()) {
		p.NextAttempt = probe
	}

	if err := p.readErrors(ctx, db); err != nil {
		return nil, err
	}
	p.Tabs = p.newTabs()
	if err := p.readDeliveries(ctx, db, query); err != nil {
		return nil, err
	}
	return p, nil
}

// readDeliveries reads the page of deliveries that the query parameters select.
func (p *targetPage) readDeliveries(ctx context.Context, db *store.DB, query url.Values) (err error) {
	const maxOffset = 1 << 30
	offset, _ := strconv.Atoi(query.Get("skip"))
	p.List = delivery.Page{
		Consumer:    p.Name,
		State:       cmp.Or(delivery.State(query.Get("state")), p.firstTab()),
		Fingerprint: query.Get("error"),
		Offset:      min(max(offset, 0), maxOffset),
		Limit:       deliveriesPerPage + 1, // The extra row shows whether there is a next page.
	}

	if p.Deliveries, err = p.List.List(ctx, db); err != nil {
		return err
	}
	if err := admin.AddLiveState(ctx, db, p.Deliveries); err != nil {
		return err
	}
	addTargets(ctx, p.Deliveries)

	if len(p.Deliveries) > deliveriesPerPage {
		p.Deliveries = p.Deliveries[:deliveriesPerPage]
		p.Next = p.List.Offset + deliveriesPerPage
	}
	return nil
}

func (p *targetPage) newTabs() []tab {
	failing := tab{State: delivery.Failing, Count: health.FormatCount(p.Failing)}
	dead := tab{State: delivery.Dead, Count: health.FormatCount(p.Dead)}
	if p.IsRelay() {
		return []tab{failing, dead}
	}

	waiting := tab{State: delivery.Waiting, Count: p.waitingCount()}
	return []tab{waiting, failing, dead, {State: delivery.Delivered}}
}

// waitingCount returns the count for the "waiting" tab, which also lists the delayed events.
func (p *targetPage) waitingCount() string {
	if p.Scheduled == 0 {
		return health.FormatCount(p.Waiting)
	}
	return health.FormatCount(p.WaitingNow()) + " + " + health.FormatCount(p.Scheduled) + " delayed"
}

// firstTab returns the state that most needs attention.
func (p *targetPage) firstTab() delivery.State {
	switch {
	case p.Failing > 0:
		return delivery.Failing
	case p.Dead > 0 || p.IsRelay():
		return delivery.Dead
	case p.Mood() != classGood && p.Waiting > 0:
		return delivery.Waiting
	}
	return delivery.Delivered
}

// readErrors reads the most frequent errors of the failing deliveries, and of the dead deliveries.
func (p *targetPage) readErrors(ctx context.Context, db *store.DB) error {
	sections := []struct {
		state   delivery.State
		selects admin.States
	}{
		{delivery.Failing, admin.Retrying | admin.Rerunning},
		{delivery.Dead, admin.Dead},
	}

	for _, section := range sections {
		groups, err := admin.GroupFailed(ctx, db, p.Name, section.selects)
		if err != nil {
			return err
		}
		p.MoreErrors += max(len(groups)-errorGroups, 0)
		for _, g := range groups[:min(len(groups), errorGroups)] {
			p.Errors = append(p.Errors, errorGroup{DeadGroup: g, State: section.state})
		}
	}
	return nil
}
