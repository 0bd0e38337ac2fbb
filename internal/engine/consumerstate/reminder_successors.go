package consumerstate

import (
	"context"
	"database/sql"
	"encoding/json"
	"slices"

	"outlog/internal/base/private"
	"outlog/store"
)

// A target is the successor of another if it got a type when or after the other lost it, as in a rename.
// What a successor does with a reminder counts for its predecessor. Two targets that merely had the same
// type, such as a mailer and an audit log, are peers.

// predecessorsPath is the JSON path in outlog_consumers.retired_at of an object whose keys are the target's
// predecessors.
const predecessorsPath = `$.outlog_predecessors`

type successorPair struct{ successor, predecessor string }

// readSuccessors returns which targets have succeeded which. A target that has never searched for a gain has no record,
// and counts as the successor of those that had stopped where it began.
func readSuccessors(ctx context.Context, q store.Querier) (map[successorPair]bool, error) {
	const query = `
		SELECT name, key FROM outlog_consumers, json_each(retired_at, '` + predecessorsPath + `')
		UNION ALL
		SELECT later.name, earlier.name FROM outlog_consumers later, outlog_consumers earlier
		WHERE later.start_position >= earlier.position AND later.created_at > earlier.updated_at
			AND later.retired_at -> '` + predecessorsPath + `' IS NULL`

	pairs := map[successorPair]bool{}
	_, err := store.All(ctx, q, func(rows *sql.Rows, pair *successorPair) error {
		err := rows.Scan(&pair.successor, &pair.predecessor)
		pairs[*pair] = true
		return err
	}, query)
	return pairs, err
}

// addPredecessors adds names to the stored predecessors of a target.
func addPredecessors(ctx context.Context, db *store.DB, target string, names map[string]bool) error {
	const query = `
		UPDATE outlog_consumers SET retired_at = json_patch(retired_at, json_set('{}', '` + predecessorsPath + `', json(?)))
		WHERE name = ?`

	namesJSON, _ := json.Marshal(names) // Strings always encode.
	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, query, string(namesJSON), target)
		return err
	})
}

// areRelated reports whether one of two targets has succeeded the other.
func (r stateReader) areRelated(a, b string) bool {
	return r.successors[successorPair{successor: a, predecessor: b}] || r.successors[successorPair{successor: b, predecessor: a}]
}

// RollbackCopies returns the targets that keep an event only for a rollback, because its type has moved to
// a successor that has or had the event.
func RollbackCopies(ctx context.Context, db *store.DB, position int64) (holders []string, err error) {
	q := private.Reader(db)
	reader, err := newStateReader(ctx, q, db.Now())
	if err != nil {
		return nil, err
	}
	states, err := reader.read(ctx, q, []reminder{{position: position}})
	if err != nil {
		return nil, err
	}

	for pair := range reader.successors {
		atSuccessor := states[0][pair.successor]
		hasMoved := !slices.Contains([]reminderState{"", stateSetAside, stateCleanedUp}, atSuccessor)
		if hasMoved && states[0][pair.predecessor] == stateSetAside {
			holders = append(holders, pair.predecessor)
		}
	}
	return holders, nil
}
