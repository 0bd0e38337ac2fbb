package deploy

import (
	"context"
	"database/sql"
	"slices"

	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// search finds the effects of the routes that one consumer gains.
type search struct {
	*account
	change *Change

	gained, kept []string
	byKind       map[eventKind]*gain // nil for a kind that a kept route takes
	hasKin       bool

	// candidates are the events that get their effect unless rule 6 applies.
	candidates groups

	// firstOwn is the first event that a beginner must read from the log itself.
	firstOwn int64
}

// planGains is rules 3 to 6. A route whose origin changes counts as gained.
func (c *Change) planGains(ctx context.Context, q Reader, a *account) error {
	s := &search{account: a, change: c, byKind: map[eventKind]*gain{}, firstOwn: c.release.Head + 1}
	if !a.IsWaiting || len(a.declared) == 0 { // Otherwise all its routes decide whether it keeps waiting.
		s.kept = without(a.openRoutes(), a.declared)
	}
	s.gained = without(a.routes, s.kept)
	if len(s.gained) == 0 {
		return nil
	}

	after, err := s.prepare(ctx, q)
	if err != nil {
		return err
	}
	if err := scan(ctx, q, after, c.release.Head, s.gained, s.visit); err != nil {
		return err
	}
	s.skipHistory()

	if err := s.limitUntaken(); err != nil {
		return err
	}
	if err := s.holdOvertaken(ctx, q); err != nil {
		return err
	}
	if err := a.checkNoneRefused(); err != nil {
		return err
	}
	if err := a.planFollowers(ctx, q); err != nil {
		return err
	}
	if err := a.findPredecessors(ctx, q); err != nil {
		return err
	}
	return s.findGaps(ctx, q)
}

// prepare reads the marks that gain.decide needs, and returns the position after which events may be concerned.
func (s *search) prepare(ctx context.Context, q Reader) (after int64, err error) {
	concerned := []*account{s.account}
	for _, other := range s.change.accounts {
		if other != s.account && other.hasHadAny(s.gained) {
			concerned = append(concerned, other)
		}
	}

	anyHasLost := slices.ContainsFunc(concerned, func(a *account) bool { return a.hasLostAny(s.gained) })
	anyHasMoved := slices.ContainsFunc(concerned, func(a *account) bool { return len(a.Origins) > 0 })
	isAddition := s.isNew && !anyHasLost
	isReturn := !s.isNew && len(without(s.gained, s.Types)) == 0 // It was missing, or only declares a move.
	if isAddition && !s.wanted.IsStartDefault || isReturn && !anyHasMoved {
		return s.change.release.Head, nil
	}

	for _, a := range concerned {
		if err := a.readMarks(ctx, q); err != nil {
			return 0, err
		}
	}

	if isAddition { // The search only says what no consumer has taken recently, and leaves out earlier runs.
		return min(s.change.lastAddition(), s.Start), nil
	}
	if isReturn && len(s.declared) == 0 {
		after = never
		for _, a := range concerned {
			after = min(after, a.beforeUnfinished())
		}
	}
	return after, nil
}

// lastAddition returns the log's head when a route was last added to any consumer.
func (c *Change) lastAddition() (position int64) {
	for _, a := range c.accounts {
		for _, s := range a.spans {
			position = max(position, s.after)
		}
	}
	return position
}

func (s *search) visit(e event) {
	g, isKnown := s.byKind[e.eventKind]
	if !isKnown {
		if !e.matchesAny(s.kept) {
			g = s.newGain(e.eventKind)
			s.hasKin = s.hasKin || len(g.kin) > 0
		}
		s.byKind[e.eventKind] = g
	}

	if g != nil {
		g.decide(e)
	}
}

// skipHistory lets a beginner that takes routes over start just before its first own event. That spares a row for
// each event that its kin have finished.
func (s *search) skipHistory() {
	start := s.firstOwn - 1
	if s.hasKin && s.isBeginner() && !s.IsRunning && start > s.Start {
		s.Start = start
		s.Cursor = start
		s.skipsHistory = true
	}
}

// findGaps reports each returning route of which retention has deleted events while neither the consumer nor its
// kin had it.
func (s *search) findGaps(ctx context.Context, q Reader) error {
	query := `
		SELECT type, aggregate_type, last_position FROM outlog_pruned_types o
		WHERE last_position > ?2 AND NOT ` + consumerstate.IsRunSQL("o") + ` AND ` + consumerstate.RoutesEvent("o", "?1")
	scanLast := func(rows *sql.Rows, e *event) error { return rows.Scan(&e.eventType, &e.aggregateType, &e.position) }

	absentAfter := map[string]int64{}
	for _, span := range s.spans {
		absentAfter[span.route] = span.through
	}

	for _, route := range without(s.gained, s.Types) {
		after, isReturning := absentAfter[route]
		if !isReturning {
			continue
		}

		lastPruned, err := store.All(ctx, q, scanLast, query, jsonList([]string{route}), after)
		if err != nil {
			return err
		}
		if len(slices.DeleteFunc(lastPruned, s.wasRoutedToKin)) > 0 {
			s.warn(Effect{Kind: Pruned, Consumer: s.newName(), Type: TypeOf(route), First: after + 1})
		}
	}
	return nil
}

// wasRoutedToKin reports whether a consumer that counts as this one had the route when an event was appended.
func (s *search) wasRoutedToKin(e event) bool {
	covers := func(during span) bool { return during.after < e.position && e.position <= during.through }
	return slices.ContainsFunc(s.change.accounts, func(other *account) bool {
		return other.originOf(e.eventKind) == s.originOf(e.eventKind) && slices.ContainsFunc(other.partyFor(e.eventKind).spans, covers)
	})
}
