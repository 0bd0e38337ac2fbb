package health

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"outlog/internal/health/rules"
	"outlog/outbox"
	"outlog/store"
)

// The state of the rules is one row of outlog_health. It is written in the same transaction as the
// new history entries, so the two always agree.

const (
	// saveTimeout keeps a blocked write from delaying a health check or a shutdown.
	saveTimeout = time.Second
	// maxPendingEntries limits the history entries that queue up while the database cannot be
	// written. Further entries are dropped.
	maxPendingEntries = 100
)

// entryWriter writes one history entry.
type entryWriter func(context.Context, outbox.Execer) error

// saveState holds what a Watch has yet to write, and what it wrote last. Watch.mu protects it.
type saveState struct {
	// mu lets only one Save run at a time. Lock it before Watch.mu.
	mu sync.Mutex

	pendingEntries []entryWriter

	// notified is saved instead of State.Notified. It does not reflect skipped messages, so that
	// the next process offers them again.
	notified map[rules.Key]rules.Incident

	lastSaved    rules.State
	uptimeAtSave time.Duration
}

func (s *saveState) enqueue(entry entryWriter) {
	if len(s.pendingEntries) < maxPendingEntries {
		s.pendingEntries = append(s.pendingEntries, entry)
	}
}

// enqueueAt queues a write that needs only its time.
func (s *saveState) enqueueAt(at time.Time, write func(context.Context, outbox.Execer, time.Time) error) {
	s.enqueue(func(ctx context.Context, tx outbox.Execer) error { return write(ctx, tx, at) })
}

// ReadSavedState returns the saved state of the rules. found is false if the log has no saved
// state, or if that state cannot be decoded.
func ReadSavedState(ctx context.Context, q store.Querier) (state rules.State, found bool, err error) {
	var text []byte
	found, err = store.Found(q.QueryRowContext(ctx, `SELECT state FROM outlog_health`), &text)
	if err != nil {
		return state, false, fmt.Errorf("read the saved health: %w", err)
	}
	if !found {
		return rules.State{}, false, nil
	}

	if err := json.Unmarshal(text, &state); err != nil {
		return rules.State{}, false, nil
	}
	return state, true, nil
}

// Start loads the saved state into w, queues the record of the start, and returns the open
// incidents. Even after an error, w is ready for regular checks. The caller must then call Save.
func Start(ctx context.Context, db *store.Engine, w *Watch, isRestored bool) ([]Incident, error) {
	// The read ignores cancellation. Otherwise a shutdown at this moment would replace the saved
	// state by an empty one.
	state, openIncidents, err := readInitialState(context.WithoutCancel(ctx), db.Reader())

	w.mu.Lock()
	w.state = state
	w.save.lastSaved = state
	w.save.notified = state.Notified
	if isRestored {
		w.save.enqueueAt(db.Now(), storeRestore)
	}
	w.save.enqueueAt(db.Now(), StoreStart)
	w.mu.Unlock()

	w.Begin(time.Now(), openIncidents)
	return openIncidents, err
}

// readInitialState returns the saved state and the open incidents. If there is no saved state, it
// rebuilds one from those.
func readInitialState(ctx context.Context, q store.Querier) (rules.State, []Incident, error) {
	openIncidents, err := readOpenIncidents(ctx, q)
	if err != nil {
		return rules.State{}, nil, err
	}
	state, found, err := ReadSavedState(ctx, q)
	if err != nil {
		return state, openIncidents, err
	}
	if found {
		return state, openIncidents, nil
	}
	return stateOfIncidents(openIncidents), openIncidents, nil
}

// Stop ends the regular checks, and queues the record of the stop. Without that, the
// process counts as crashed. The caller must then call Save.
func Stop(db *store.Engine, w *Watch) {
	w.End()

	w.mu.Lock()
	defer w.mu.Unlock()
	w.save.enqueueAt(db.Now(), StoreStop)
}

// Save writes the queued history entries and the state of the rules, unless nothing needs saving.
// After an error, the next call tries again.
func Save(ctx context.Context, db *store.Engine, w *Watch) error {
	save := &w.save
	save.mu.Lock()
	defer save.mu.Unlock()

	w.mu.Lock()
	entries := save.pendingEntries
	uptime := w.uptime
	state := w.state
	state.Notified = save.notified // This omits skipped messages, so the next process offers them again.
	needsSaving := len(entries) > 0 || state.NeedsSaving(save.lastSaved, uptime-save.uptimeAtSave, uptime)
	w.mu.Unlock()
	if !needsSaving {
		return nil
	}

	stateJSON, err := json.Marshal(state)
	if err != nil {
		return err
	}
	err = UpdateWithTimeout(ctx, db, func(ctx context.Context, tx *store.Tx) error {
		for _, write := range entries {
			if err := write(ctx, tx); err != nil {
				return err
			}
		}
		_, err := tx.ExecContext(ctx, `INSERT OR REPLACE INTO outlog_health (id, state) VALUES (1, ?)`, string(stateJSON))
		return err
	})
	if err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	save.pendingEntries = save.pendingEntries[len(entries):] // More may have been queued during the write.
	save.lastSaved = state
	save.uptimeAtSave = uptime
	return nil
}

// UpdateWithTimeout runs a transaction for the health checks, even if ctx has ended. It returns
// after saveTimeout at the latest, also when another callback of the same group commit hangs. So
// the transaction may still commit after an error.
func UpdateWithTimeout(ctx context.Context, db *store.Engine, change func(context.Context, *store.Tx) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), saveTimeout)
	defer cancel()

	result := make(chan error, 1)
	go func() {
		result <- db.UpdateLazy(ctx, func(tx *store.Tx) error { return change(ctx, tx) })
	}()

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
