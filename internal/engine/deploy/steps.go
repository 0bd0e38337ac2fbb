package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// A release writes a row for each event that it holds, sets aside or moves. In one transaction, a million of those
// would make other writers fail. So the release stores only lists of positions, in outlog_steps, like a write-ahead
// log. Its own transaction carries out the first batch of them, which is usually all. Further transactions carry out
// the rest, also after a kill. Until then no changed consumer runs, and no event is pruned or counts as finished.

// DefaultBatchSize is the number of events that one transaction changes. That takes about a tenth of a second.
const DefaultBatchSize = 2500

// action says what a step does to its events. The values are stored.
type action string

const (
	actSetAside        action = "set aside"
	actHoldMissed      action = "hold missed"
	actHoldRepeated    action = "hold repeated"
	actHoldOvertaken   action = "hold overtaken"
	actForget          action = "forget"
	actAdmit           action = "admit"
	actCopyAttempts    action = "copy attempts"
	actCopyDead        action = "copy dead"
	actCopyCorrections action = "copy corrections"
	actLeaveOut        action = "leave out"
	actResend          action = "resend"
	actParkUnread      action = "park unread"
	actSettle          action = "settle"
)

var holdActions = map[Kind]action{
	SetAside: actSetAside, Missed: actHoldMissed, Repeated: actHoldRepeated, Overtaken: actHoldOvertaken,
}

// plannedStep is an action on any number of a consumer's events.
type plannedStep struct {
	action    action
	positions *positionSet
	effect    Effect // Only Type and Other count.
}

// ownSteps returns the steps for the consumer's effects.
func (a *account) ownSteps() []plannedStep {
	admitted := a.admitted()
	steps := []plannedStep{
		{action: actForget, positions: &a.replayed},
		{action: actAdmit, positions: admitted},
		{action: actResend, positions: a.groups.positions(CaughtUp, Resent)},
		{action: actLeaveOut, positions: a.groups.positions(LeftOut, Done).filter(a.needsMark)},
	}

	for _, g := range a.groups.list {
		effect := g.effectAt(a)
		if action, isHeld := holdActions[g.kind]; isHeld {
			steps = append(steps, plannedStep{action, &g.positions, effect})
		}
		if g.kind == MovedDead {
			steps = append(steps, plannedStep{actCopyDead, &g.positions, effect})
		}
	}

	for _, g := range a.tried.list {
		steps = append(steps, plannedStep{actCopyAttempts, g.positions.filter(admitted.has), g.effectAt(a)})
	}
	for _, g := range a.corrections.list {
		steps = append(steps, plannedStep{actCopyCorrections, &g.positions, g.effectAt(a)})
	}
	return steps
}

// closingSteps returns the steps that must follow the ownSteps of all consumers.
func (a *account) closingSteps() []plannedStep {
	isConcerned := a.wanted != nil && len(a.groups.list) > 0 || a.handedOver.count > 0 || a.predecessors.count > 0
	if !isConcerned && !a.changesApplyTypes() {
		return nil
	}

	// The events that leave the queue may have blocked those that stay.
	leaving := a.groups.positions(SetAside)
	leaving.addAll(&a.handedOver)
	unsettled := a.marks.positions(queued).filter(func(position int64) bool { return !leaving.has(position) })
	unsettled.addAll(a.admitted())
	unsettled.addAll(&a.predecessors)
	if a.changesApplyTypes() {
		unsettled.addAll(a.marks.positions(inFlight, queued, dead, setAside, held))
	}

	return []plannedStep{
		{action: actLeaveOut, positions: &a.handedOver},
		{action: actParkUnread, positions: &a.predecessors},
		{action: actSettle, positions: unsettled},
	}
}

// storeSteps writes a row for each batch of events.
func (a *account) storeSteps(ctx context.Context, tx *store.Tx, steps []plannedStep, batchSize int) error {
	const insert = `
		INSERT INTO outlog_steps (consumer, action, type, other, due_by, positions) VALUES (?, ?, ?, ?, ?, ?)`

	var dueBy int64
	if a.wanted != nil && !a.wanted.DueBy.IsZero() {
		dueBy = a.wanted.DueBy.UnixMicro()
	}

	queue := parked.Queue{Consumer: a.newName()}
	for _, s := range steps {
		for batch := range s.positions.batches(batchSize) {
			_, err := tx.ExecContext(ctx, insert, queue.Consumer, s.action, s.effect.Type, s.effect.Other, dueBy, jsonList(batch))
			if err != nil {
				return err
			}
		}

		if s.positions.count > 0 {
			if err := queue.ExtendAhead(ctx, tx, s.positions.last); err != nil {
				return err
			}
		}
	}
	return nil
}

// hasSteps reports whether a release is stored, but not yet carried out.
func hasSteps(ctx context.Context, q store.Querier) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM outlog_steps LIMIT 1`), new(int))
}

// CheckFinished returns ErrUnfinished while steps are left.
func CheckFinished(ctx context.Context, q store.Querier) error {
	isUnfinished, err := hasSteps(ctx, q)
	if isUnfinished {
		return ErrUnfinished
	}
	return err
}

// step is a row of outlog_steps.
type step struct {
	consumer, eventType, other string
	action                     action
	dueBy                      int64
	positions                  []int64
}

// carryOutBatch carries out and deletes the first steps, until they have covered batchSize events. It reports
// whether more may be left.
func carryOutBatch(ctx context.Context, tx *store.Tx, batchSize int) (hasMore bool, err error) {
	const takeFirst = `
		DELETE FROM outlog_steps WHERE id = (SELECT min(id) FROM outlog_steps)
		RETURNING consumer, action, type, other, due_by, positions`

	for events := 0; events < batchSize; {
		var s step
		var positions []byte
		found, err := store.Found(tx.QueryRowContext(ctx, takeFirst), &s.consumer, &s.action, &s.eventType, &s.other, &s.dueBy, &positions)
		if err != nil {
			return false, err
		}
		if !found {
			return false, nil
		}
		if err := json.Unmarshal(positions, &s.positions); err != nil {
			return false, err
		}

		if err := s.carryOut(ctx, tx); err != nil {
			return false, fmt.Errorf("%s events of %s: %w", s.action, s.consumer, err)
		}
		events += len(s.positions)
	}
	return true, nil
}

func (s step) carryOut(ctx context.Context, tx *store.Tx) error {
	queue, err := parked.LoadQueue(ctx, tx, s.consumer)
	if err != nil {
		return err
	}
	if s.dueBy != 0 {
		queue.DueBy = time.UnixMicro(s.dueBy)
	}

	switch s.action {
	case actForget:
		return queue.Forget(ctx, tx, s.positions)
	case actAdmit:
		return queue.Admit(ctx, tx, s.positions)
	case actCopyAttempts:
		return queue.CopyAttempts(ctx, tx, s.other, s.positions)
	case actCopyDead:
		return queue.CopyDead(ctx, tx, s.other, s.positions)
	case actCopyCorrections:
		return queue.CopyCorrections(ctx, tx, s.other, s.positions)
	case actLeaveOut:
		return queue.LeaveOut(ctx, tx, s.positions)
	case actResend:
		const reason = "the previous release had passed events of a new type while deployments overlapped"
		return queue.ResendAsOneAction(ctx, tx, reason, s.positions)
	case actParkUnread:
		return queue.ParkUnread(ctx, tx, s.positions)
	case actSettle:
		return queue.Settle(ctx, tx, s.positions)
	}

	for kind, action := range holdActions {
		if action == s.action {
			return queue.Hold(ctx, tx, newEffect(kind, s.consumer, s.other, s.eventType).hold, s.positions)
		}
	}
	return fmt.Errorf("unknown action %q", s.action)
}
