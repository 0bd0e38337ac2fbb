package consumerstate

import (
	"context"
	"database/sql"
	"math"
	"slices"

	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// LeftReminders counts the unsent reminders that a target will not send, because the target or their type
// has left the configuration.
type LeftReminders struct {
	Target    string
	IsRemoved bool // the whole target, and not only a type

	Stranded      int64 // those that no configured target will send
	StrandedTypes []string
	Covered       int64 // those that another target has or had
	CoveredTypes  []string
	CoveredBy     []string
	AwaitsGain    bool // whether one of CoveredBy has yet to gain them
}

// leftCounter has what CountLeftReminders knows about the targets.
type leftCounter struct {
	configured, stored TargetTypes
	successors         map[successorPair]bool
}

// CountLeftReminders returns the counts of each target that has left reminders, ordered by name. If there
// are removed targets or types, it reads the log from their oldest unfinished event on.
func CountLeftReminders(ctx context.Context, db *store.DB, configured TargetTypes) (counts []LeftReminders, err error) {
	q := private.Reader(db)
	counter := leftCounter{configured: configured}
	if counter.stored, err = StoredTypes(ctx, q); err != nil {
		return nil, err
	}
	after, err := counter.findScanStart(ctx, q)
	if err != nil {
		return nil, err
	}
	if after == math.MaxInt64 {
		return nil, nil
	}
	reader, err := newStateReader(ctx, q, db.Now())
	if err != nil {
		return nil, err
	}
	counter.successors = reader.successors

	for _, target := range slices.Sorted(slices.Values(reader.targets)) {
		_, isConfigured := configured[target]
		counts = append(counts, LeftReminders{Target: target, IsRemoved: !isConfigured})
	}
	anyType := func(string) bool { return true }
	err = reader.scanReminders(ctx, q, after, anyType, func(event reminder, states statesByTarget) {
		for i := range counts {
			counter.count(&counts[i], event, states)
		}
	})
	return slices.DeleteFunc(counts, func(c LeftReminders) bool { return c.Stranded+c.Covered == 0 }), err
}

// findScanStart returns a position before all left reminders, which is
// math.MaxInt64 if there can be none.
func (c *leftCounter) findScanStart(ctx context.Context, q store.Querier) (after int64, err error) {
	const selectFirstSetAside = `
		SELECT min(position) - 1 FROM outlog_parked INDEXED BY outlog_parked_due WHERE consumer = ?1 AND ` + parked.IsUnrouted
	const selectFirstUnfinished = `
		SELECT min(position) FROM (
			SELECT position FROM outlog_consumers WHERE name = ?1
			UNION ALL SELECT position - 1 FROM outlog_parked WHERE consumer = ?1)`

	names, err := Names(ctx, q)
	if err != nil {
		return 0, err
	}

	after = math.MaxInt64
	for _, name := range names {
		query := selectFirstUnfinished
		if _, isConfigured := c.configured[name]; isConfigured {
			query = selectFirstSetAside
		}
		var position sql.Null[int64]
		if err := q.QueryRowContext(ctx, query, name).Scan(&position); err != nil {
			return 0, err
		}
		if position.Valid {
			after = min(after, position.V)
		}
	}
	return after, nil
}

// count adds a reminder to the counts of one target, if that target has left it.
func (c *leftCounter) count(left *LeftReminders, event reminder, states statesByTarget) {
	own := states[left.Target]
	isLeft := own == stateSetAside || (left.IsRemoved && own.isUnsent())
	if !isLeft {
		return
	}

	others := c.coveringTargets(left.Target, event, states)
	if len(others) == 0 {
		left.Stranded++
		left.StrandedTypes = addSorted(left.StrandedTypes, event.eventType)
		return
	}

	isAboutToGain := func(target string) bool { return c.isAboutToGain(target, event) }
	left.AwaitsGain = left.AwaitsGain || slices.ContainsFunc(others, isAboutToGain)
	left.Covered++
	left.CoveredTypes = addSorted(left.CoveredTypes, event.eventType)
	for _, other := range others {
		left.CoveredBy = addSorted(left.CoveredBy, other)
	}
}

// coveringTargets returns the targets that make up for a reminder that holder has left.
func (c *leftCounter) coveringTargets(holder string, event reminder, states statesByTarget) (targets []string) {
	for target, state := range states {
		var covers bool
		switch state {
		case stateSent, stateSentSince:
			covers = true
		case statePending, stateFailing, stateDead: // A dead letter has its own alarm.
			_, covers = c.configured[target]
		case stateFiltered, stateCancelled: // Only a successor decides for the holder.
			covers = c.successors[successorPair{successor: target, predecessor: holder}]
		}
		if covers {
			targets = append(targets, target)
		}
	}

	for target := range c.configured {
		if c.isAboutToGain(target, event) {
			targets = append(targets, target)
		}
	}
	return targets
}

func (c *leftCounter) isAboutToGain(target string, event reminder) bool {
	return c.configured.takes(target, event.eventType) && !c.stored.takes(target, event.eventType)
}

// addSorted adds a text to a sorted set.
func addSorted(set []string, text string) []string {
	index, found := slices.BinarySearch(set, text)
	if found {
		return set
	}
	return slices.Insert(set, index, text)
}

// TargetsVersion returns a text that changes with the stored targets, and with each action of an operator.
func TargetsVersion(ctx context.Context, q store.Querier) (version string, err error) {
	const query = `
		SELECT json_array(
			(SELECT json_group_object(name, types) FROM outlog_consumers),
			(SELECT json_array(id, events)` + fromOperatorHistory + ` ORDER BY id DESC LIMIT 1))`

	err = q.QueryRowContext(ctx, query).Scan(&version)
	return version, err
}

// HasDeadLetters reports whether a target has dead events other than those of a removed type.
func HasDeadLetters(ctx context.Context, q store.Querier, name string) (bool, error) {
	const query = `
		SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_due
		WHERE consumer = ? AND ` + parked.IsDead + ` AND NOT ` + parked.IsUnrouted + ` LIMIT 1`

	return store.Found(q.QueryRowContext(ctx, query, name), new(int))
}

// RecordSentReminders notes which reminders a target has sent that others have not finished. Call it before
// the target is removed with its inbox, or those reminders would look stranded.
func RecordSentReminders(ctx context.Context, db *store.DB, name string) error {
	const query = `
		SELECT o.position FROM outlog_inbox i CROSS JOIN outbox o ON o.position = i.position
		WHERE i.consumer = ?1 AND i.applied_at > 0 AND ` + isValidReminder + ` AND EXISTS (
			SELECT 1 FROM outlog_consumers c
			WHERE c.name <> ?1 AND (c.position < o.position
				OR EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = c.name AND event_id = o.event_id)))`

	sent, err := store.All(ctx, private.Reader(db), scanPosition, query, name)
	if err != nil {
		return err
	}
	queue := parked.Queue{Consumer: name}
	for positions := range slices.Chunk(sent, eventsPerTransaction) {
		if err := db.UpdateLazy(ctx, func(tx *store.Tx) error { return queue.RecordSent(ctx, tx, positions) }); err != nil {
			return err
		}
	}
	return nil
}

// FinishedExceptReminders returns the range after < position <= through in which a target has finished all
// events, except for those that a successor would gain: reminders, and the events behind them.
func FinishedExceptReminders(ctx context.Context, q store.Querier, name string) (after, through int64, err error) {
	// An event that is blocked by anything else comes after that event, so it does not change the minimum.
	const query = `
		SELECT start_position, min(c.position, coalesce((
			SELECT min(k.position) - 1 FROM outlog_parked k LEFT JOIN outbox o ON o.position = k.position
			WHERE k.consumer = ?1 AND k.state <> 'blocked' AND ` + parked.NotBeforeSQL + ` IS NULL), c.position))
		FROM outlog_consumers c WHERE name = ?1`

	_, err = store.Found(q.QueryRowContext(ctx, query, name), &after, &through)
	return after, through, err
}
