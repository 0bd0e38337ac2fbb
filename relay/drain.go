package relay

import (
	"context"
	"errors"
)

// drain publishes the rest of the log and saves the cursor. It only logs its failures,
// because the next start completes the work.
func (r *Relay) drain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.opts.DrainTimeout)
	defer cancel()

	r.draining = true
	conflictAt := int64(-1)
	for {
		handled, err := r.publishNextWindow(ctx)

		// The messages of a publish that the shutdown has interrupted may still be arriving. The next
		// comparison finds them, so a conflict ends the drain only if the cursor has stopped moving.
		if errors.Is(err, ErrConflict) && r.progress.position() != conflictAt {
			conflictAt = r.progress.position()
			continue
		}
		if err != nil {
			r.opts.Logger.Warn("stopped before the whole log was published; the rest follows at the next start",
				"position", r.progress.position(), "error", err)
			break
		}
		if handled == 0 {
			break
		}
	}

	// DrainTimeout bounds the save too, so it fails if publishing has used up the time.
	if err := r.progress.save(ctx); err != nil {
		r.opts.Logger.Warn("cursor not stored; the next start finds it on the stream", "error", err)
	}
}
