package consumerstate

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// Origin says whose work a consumer does for the routes that it has taken over.
type Origin struct {
	Routes []string `json:"routes"` // An event must match all of them.
	Name   string   `json:"name"`   // the first name of the consumer that began the work

	// TimersAfter is the id up to which that consumer skipped timers.
	TimersAfter int64 `json:"timers_after"`
}

// Stored is a consumer's row. store/schema.sql explains the columns.
type Stored struct {
	Name       string
	Names      []string // See Identity.All.
	Types      []string
	ApplyTypes string
	Origins    []Origin // The first that matches an event counts.
	OnDead     string

	Start, Cursor, AheadThrough int64
	Generation                  int64
	TimersAfter                 int64

	IsRunning       bool // It stays true after a kill.
	HasDied         bool // A crash has ended its last run.
	IsResendable    bool // All its routes are Do routes. admin.CheckResend has the other conditions.
	HasEndings      bool
	Appends         bool
	IsFirstRun      bool // A release has stored it, and it has yet to run.
	HasPendingReset bool

	IsPaused  bool
	Pause     parked.Pause    // zero unless IsPaused
	PausedAt  sql.Null[int64] // in Unix microseconds
	ResumedAt sql.Null[int64]
	IsWaiting bool // It is paused because it would repeat the events of WaitedFor.
	WaitedFor []string
}

const selectStored = `
	SELECT name, iif(names = '[]', json_array(name), names), types, apply_types, origins, on_dead,
		start_position, position, ahead_through, generation, timers_after,
		running, died, resendable, has_endings, appends, is_new,
		EXISTS (SELECT 1 FROM outlog_requests WHERE consumer = name AND done_at = 0),
		paused, paused_by, paused_reason, copy_of, iif(paused, nullif(paused_at, 0), NULL), nullif(resumed_at, 0),
		may_be_renamed, waited_for
	FROM outlog_consumers`

func scanStored(rows *sql.Rows, s *Stored) error {
	var names, types, origins, waitedFor []byte
	err := rows.Scan(&s.Name, &names, &types, &s.ApplyTypes, &origins, &s.OnDead,
		&s.Start, &s.Cursor, &s.AheadThrough, &s.Generation, &s.TimersAfter,
		&s.IsRunning, &s.HasDied, &s.IsResendable, &s.HasEndings, &s.Appends, &s.IsFirstRun, &s.HasPendingReset,
		&s.IsPaused, &s.Pause.By, &s.Pause.Reason, &s.Pause.CopyOf, &s.PausedAt, &s.ResumedAt,
		&s.IsWaiting, &waitedFor)
	if err != nil {
		return err
	}

	return errors.Join(json.Unmarshal(names, &s.Names), json.Unmarshal(types, &s.Types),
		json.Unmarshal(origins, &s.Origins), json.Unmarshal(waitedFor, &s.WaitedFor))
}

// ReadAll returns all stored consumers, sorted by name.
func ReadAll(ctx context.Context, q store.Querier) ([]Stored, error) {
	return store.All(ctx, q, scanStored, selectStored+` ORDER BY name`)
}

// Read returns the consumer that is stored under a name.
func Read(ctx context.Context, q store.Querier, name string) (stored Stored, found bool, err error) {
	rows, err := store.All(ctx, q, scanStored, selectStored+` WHERE name = ?`, name)
	if err != nil {
		return Stored{}, false, err
	}
	if len(rows) == 0 {
		return Stored{}, false, nil
	}
	return rows[0], true, nil
}
