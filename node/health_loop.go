package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/health"
	"outlog/store"
)

const (
	// healthEvery is how often a running node checks its health.
	healthEvery = 5 * time.Second
	// noteWithin bounds a write to the history: it must not hold up a stop.
	noteWithin = time.Second
	// happenings is how many entries of the history one check logs at most.
	happenings = 100
)

// watchHealth checks the node's health until ctx ends. It logs when a reason begins and when
// it ends, and the changes that people made beside this process. The history gets the reasons
// that stop events, the start and the stop: a start without a stop is a process that was
// killed.
func (n *Node) watchHealth(ctx context.Context) {
	log := n.opts.logger("health")
	seen := n.lastHappening(ctx)
	n.note(ctx, time.Time{}, "started", fmt.Sprintf("pid %d", os.Getpid()))
	defer n.note(context.WithoutCancel(ctx), time.Time{}, "stopped", fmt.Sprintf("pid %d", os.Getpid()))
	for look := 0; retry.Pause(ctx, healthEvery); look++ {
		if err := platform.KeepReserve(n.db.Path()); err != nil {
			log.Debug("no reserve for a full disk", "error", err)
		}
		list := n.Health(ctx)
		if ctx.Err() != nil {
			return
		}
		if look%sampleEvery == 0 {
			n.sample(ctx, len(health.Sentences(list)) > 0)
		}
		begun, ended := n.watch.Log(log, time.Now(), list)
		n.noteAll(ctx, "trouble", begun)
		n.noteAll(ctx, "recovered", ended)
		seen = n.logHappenings(ctx, log, seen)
	}
}

// noteAll notes the reasons that stop events. A disk or a database in trouble takes no
// notes: its trouble is noted when it has ended.
func (n *Node) noteAll(ctx context.Context, what string, list []Reason) {
	for _, r := range list {
		stored := r.Component == "disk" || r.Component == "database"
		if !r.NotReady || stored && what == "trouble" {
			continue
		}
		text := r.Component + ": " + r.Detail // the console pairs trouble and recovery by the component
		if stored {
			n.note(ctx, *r.Since, "trouble", text)
		}
		n.note(ctx, time.Time{}, what, text)
	}
}

// note adds to the history, if the database takes writes. A zero time is now. It returns after
// noteWithin even if its write shares a transaction with a callback that hangs.
func (n *Node) note(ctx context.Context, at time.Time, what, detail string) {
	ctx, cancel := context.WithTimeout(ctx, noteWithin)
	defer cancel()
	written := make(chan error, 1)
	go func() {
		written <- n.db.UpdateLazy(ctx, func(tx *store.Tx) error { return health.Note(ctx, tx, cmp.Or(at, tx.Now()), what, detail) })
	}()
	var err error
	select {
	case err = <-written:
	case <-time.After(noteWithin):
		err = context.DeadlineExceeded
	}
	if err != nil {
		n.opts.logger("health").Debug("not in the history", "what", what, "detail", detail, "error", err)
	}
}

// lastHappening is the last entry of the history.
func (n *Node) lastHappening(ctx context.Context) int64 {
	last, err := health.ReadHistory(ctx, n.db, 0, 1)
	if err != nil || len(last) == 0 {
		return 0
	}
	return last[0].ID
}

// logHappenings logs the changes that people made since an entry, and returns the last one.
func (n *Node) logHappenings(ctx context.Context, log *slog.Logger, seen int64) int64 {
	list, err := health.ReadHistory(ctx, n.db, seen, happenings)
	if err != nil {
		return seen // the next check tries again
	}
	for _, h := range list {
		seen = h.ID
		switch h.What {
		case "started", "stopped", "trouble", "recovered", "notified": // this process, which has logged it
		default:
			log.Info("operator action by command", "what", h.What, "consumer", h.Consumer, "event", h.EventID, "detail", h.Detail)
		}
	}
	return seen
}
