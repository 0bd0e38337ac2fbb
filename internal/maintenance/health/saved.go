package health

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/maintenance/health/rules"
	"outlog/outbox"
	"outlog/store"
)

// The state of the rules is one row of outlog_health. It is written in the same transaction as the
// new history entries, so the two always agree.

const (
	// saveTimeout keeps a blocked write from delaying a health check or a shutdown.
	saveWithin = time.Second
	// maxPendingEntries limits the history entries that queue up while the database cannot be
	// written. Further entries are dropped.
	keptEntries = 100
)

// entryWriter writes one history entry.
type entry func(context.Context, outbox.Execer) error

// saveState holds what a Watch has yet to write, and what it wrote last. Watch.mu protects it.
type unsaved struct {
	// mu lets only one Save run at a time. Lock it before Watch.mu.
	writing sync.Mutex

	entries []entry

	// notified is saved instead of State.Notified. It does not reflect skipped messages, so that
	// the next process offers them again.
	heard map[rules.Key]rules.Incident

	saved   rules.State
	savedAt time.Duration
}

func (u *unsaved) add(e entry) {
	if len(u.entries) < keptEntries {
		u.entries = append(u.entries, e)
	}
}

// enqueueText queues a history entry that belongs to no incident.
func (u *unsaved) addNote(at time.Time, what, detail string) {
	u.add(func(ctx context.Context, tx outbox.Execer) error {
		return Note(ctx, tx, at, what, detail)
	})
}

// ReadSavedState returns the saved state of the rules. found is false if the log has no saved state,
// or if that state cannot be decoded.
func ReadSaved(ctx context.Context, q store.Querier) (s rules.State, found bool, err error) {
	var text []byte
	found, err = store.Found(q.QueryRowContext(ctx, `SELECT state FROM outlog_health`), &text)
	if err != nil {
		return s, false, fmt.Errorf("read the saved health: %w", err)
	}
	if !found {
		return rules.State{}, false, nil
	}

	if err := json.Unmarshal(text, &s); err != nil {
		return rules.State{}, false, nil
	}
	return s, true, nil
}

// Start loads the saved state into w, queues the history entry "started", and returns the open
// incidents. Even after an error, w is ready for regular checks. The caller must then call Save.
func Start(ctx context.Context, db *store.DB, w *Watch) ([]Incident, error) {
	// The read ignores cancellation. Otherwise a shutdown at this moment would replace the saved
	// state by an empty one.
	saved, open, err := readStart(context.WithoutCancel(ctx), private.Reader(db))

	w.mu.Lock()
	w.state = saved
	w.unsaved.saved = saved
	w.unsaved.heard = saved.Told
	w.unsaved.addNote(db.Now(), "started", fmt.Sprintf("pid %d", os.Getpid()))
	w.mu.Unlock()

	w.Begin(time.Now(), open)
	return open, err
}

// readInitialState returns the saved state and the open incidents. If there is no saved state, it
// rebuilds one from the history.
func readStart(ctx context.Context, q store.Querier) (rules.State, []Incident, error) {
	open, err := ReadOpen(ctx, q)
	if err != nil {
		return rules.State{}, nil, err
	}
	saved, found, err := ReadSaved(ctx, q)
	if err != nil {
		return saved, open, err
	}
	if found {
		return saved, open, nil
	}

	saved = adopt(open)
	unwell, err := lastMessageWasBad(ctx, q)
	if err != nil {
		return saved, open, err
	}
	if unwell && len(saved.Told) == 0 {
		saved.Told[earlierTrouble] = rules.Incident{} // The recipient still waits for an all-clear.
	}
	return saved, open, nil
}

// Stop ends the regular checks, and queues the history entry "stopped". Without that entry, the
// process counts as crashed. The caller must then call Save.
func Stop(db *store.DB, w *Watch) {
	w.End()

	w.mu.Lock()
	defer w.mu.Unlock()
	w.unsaved.addNote(db.Now(), "stopped", fmt.Sprintf("pid %d", os.Getpid()))
}

// Save writes the queued history entries and the state of the rules, unless nothing needs saving.
// After an error, the next call tries again.
func Save(ctx context.Context, db *store.DB, w *Watch) error {
	u := &w.unsaved
	u.writing.Lock()
	defer u.writing.Unlock()

	w.mu.Lock()
	entries := u.entries
	life := w.life
	state := w.state
	state.Told = u.heard
	needed := len(entries) > 0 || state.NeedsSaving(u.saved, life-u.savedAt, life)
	w.mu.Unlock()
	if !needed {
		return nil
	}

	text, err := json.Marshal(state)
	if err != nil {
		return err
	}
	err = Write(ctx, db, func(ctx context.Context, tx *store.Tx) error {
		for _, write := range entries {
			if err := write(ctx, tx); err != nil {
				return err
			}
		}
		_, err := tx.ExecContext(ctx, `INSERT OR REPLACE INTO outlog_health (id, state) VALUES (1, ?)`, string(text))
		return err
	})
	if err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	u.entries = u.entries[len(entries):] // More may have been queued during the write.
	u.saved = state
	u.savedAt = life
	return nil
}

// UpdateWithTimeout runs a transaction for the health checks, even if ctx has ended. It returns after
// saveTimeout at the latest, also when another callback of the same group commit hangs. So the
// transaction may still commit after an error.
func Write(ctx context.Context, db *store.DB, do func(context.Context, *store.Tx) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), saveWithin)
	defer cancel()

	written := make(chan error, 1)
	go func() {
		written <- db.UpdateLazy(ctx, func(tx *store.Tx) error { return do(ctx, tx) })
	}()

	select {
	case err := <-written:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
