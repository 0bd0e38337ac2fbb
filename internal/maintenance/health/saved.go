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

// The state of the rules is one row of outlog_health. It is written together with the entries that the
// history gets, so the two agree.

const (
	// saveWithin bounds a write: it must not hold up a check or a stop.
	saveWithin = time.Second
	// keptEntries is how many entries wait at most for a database that takes no writes.
	keptEntries = 100
)

// entry writes an entry of the history.
type entry func(context.Context, outbox.Execer) error

// unsaved is what a watch has yet to write.
type unsaved struct {
	writing sync.Mutex // held during Save, before Watch.mu

	entries []entry
	// heard is State.Told without the messages that were skipped, which the next process offers again.
	heard   map[rules.Key]rules.Incident
	saved   rules.State
	savedAt time.Duration // by Watch.life
}

func (u *unsaved) add(e entry) {
	if len(u.entries) < keptEntries {
		u.entries = append(u.entries, e)
	}
}

// addNote adds an entry that has only a text.
func (u *unsaved) addNote(at time.Time, what, detail string) {
	u.add(func(ctx context.Context, tx outbox.Execer) error { return Note(ctx, tx, at, what, detail) })
}

// ReadSaved returns the saved state of the rules. found is false if the log has none that can be read.
func ReadSaved(ctx context.Context, q store.Querier) (s rules.State, found bool, err error) {
	var text []byte
	found, err = store.Found(q.QueryRowContext(ctx, `SELECT state FROM outlog_health`), &text)
	if err != nil {
		return s, false, fmt.Errorf("read the saved health: %w", err)
	}
	if !found || json.Unmarshal(text, &s) != nil {
		return rules.State{}, false, nil
	}
	return s, true, nil
}

// Start begins the regular checks of a process with what the log has saved, and returns the open entries of
// the history. After an error the checks begin without them. Save must follow.
func Start(ctx context.Context, db *store.DB, w *Watch) ([]Incident, error) {
	saved, open, err := readStart(context.WithoutCancel(ctx), private.Reader(db)) // a stop must not replace the saved state by an empty one
	w.mu.Lock()
	w.state = saved
	w.unsaved.saved = saved
	w.unsaved.heard = saved.Told
	w.unsaved.addNote(db.Now(), "started", fmt.Sprintf("pid %d", os.Getpid()))
	w.mu.Unlock()
	w.Begin(time.Now(), open)
	return open, err
}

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
	if unwell && len(saved.Told) == 0 {
		saved.Told[earlierTrouble] = rules.Incident{}
	}
	return saved, open, err
}

// Stop ends the regular checks, and notes that in the history: a start without a stop is a process
// that was killed. Save must follow.
func Stop(db *store.DB, w *Watch) {
	w.End()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unsaved.addNote(db.Now(), "stopped", fmt.Sprintf("pid %d", os.Getpid()))
}

// Save writes the new entries of the history and the state of the rules, if there is a need. After an
// error, the next call writes them.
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
	u.entries = u.entries[len(entries):]
	u.saved, u.savedAt = state, life
	return nil
}

// Write runs a transaction of the health checks. It returns after saveWithin even if it shares a
// transaction with a callback that hangs, so it may have committed despite an error.
func Write(ctx context.Context, db *store.DB, do func(context.Context, *store.Tx) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), saveWithin)
	defer cancel()
	written := make(chan error, 1)
	go func() { written <- db.UpdateLazy(ctx, func(tx *store.Tx) error { return do(ctx, tx) }) }()
	select {
	case err := <-written:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
