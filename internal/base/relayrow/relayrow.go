// Package relayrow owns the table outlog_relay. The table was made for a relay's cursor. Other facts
// have their own rows in it, because an earlier release ignores an unknown row, but refuses an
// unknown migration. Each kind of row has a type here, which gives the columns their meaning:
//
//	row         types               exists
//	main        Relay, Claim        always
//	upstream    Relay, Site         in the log of a site
//	takeover    Takeover            once the log may continue an external stream
//	replay      Document            once a repair has moved the main cursor back
//	pruned      PrunedSeq           once a published event has been pruned
//	tally       Document            once the log has had a NATS.Name
//	subscriber  Subscriber          once the log has had a subscription
//	mirror      Mirror, Document    in a mirror
//	beginning   Document            in a mirror that began with Now
//
// Other packages may join a cursor in their queries, but write only through this package.
package relayrow

import (
	"context"
	"database/sql"
	"errors"
)

// The names of the rows.
const (
	mainRow       = "main"
	upstreamRow   = "upstream"
	takeoverRow   = "takeover"
	replayRow     = "replay"
	prunedRow     = "pruned"
	tallyRow      = "tally"
	subscriberRow = "subscriber"
	mirrorRow     = "mirror"
	beginningRow  = "beginning"
)

// SQL conditions for the kind of a log.
const (
	IsMirrorSQL      = `EXISTS (SELECT 1 FROM outlog_relay WHERE name = '` + mirrorRow + `')`
	IsSiteSQL        = `EXISTS (SELECT 1 FROM outlog_relay WHERE name = '` + upstreamRow + `')`
	HasSubscribedSQL = `EXISTS (SELECT 1 FROM outlog_relay WHERE name = '` + subscriberRow + `')`
)

// Querier is a database or a transaction.
type Querier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// Tx is a write transaction.
type Tx interface {
	Querier
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// read scans some columns of a row. If the row does not exist, dest is unchanged.
func read(ctx context.Context, q Querier, name, columns string, dest ...any) (exists bool, err error) {
	err = q.QueryRowContext(ctx, `SELECT `+columns+` FROM outlog_relay WHERE name = ?`, name).Scan(dest...)
	if errors.Is(err, sql.ErrNoRows) {
		return false, nil
	}
	return err == nil, err
}

// update changes a row, if it exists. assignments has a ? for each argument.
func update(ctx context.Context, tx Tx, name, assignments string, args ...any) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET `+assignments+` WHERE name = ?`, append(args, name)...)
	return err
}

// create adds a row with default values, unless it exists.
func create(ctx context.Context, tx Tx, name string) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO outlog_relay (name) VALUES (?) ON CONFLICT DO NOTHING`, name)
	return err
}

// upsert is like update, but creates a missing row first.
func upsert(ctx context.Context, tx Tx, name, assignments string, args ...any) error {
	if err := create(ctx, tx, name); err != nil {
		return err
	}
	return update(ctx, tx, name, assignments, args...)
}

func remove(ctx context.Context, tx Tx, name string) error {
	_, err := tx.ExecContext(ctx, `DELETE FROM outlog_relay WHERE name = ?`, name)
	return err
}
