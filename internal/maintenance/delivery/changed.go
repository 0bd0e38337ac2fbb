package delivery

import (
	"context"

	"outlog/internal/base/damage"
	"outlog/internal/base/private"
	"outlog/store"
)

// ChangedEvents has the positions of the events that do not match their checksums.
type ChangedEvents struct {
	Finished   []int64 // No target needs these any more.
	Unfinished []int64
}

// FindDamagedEvents reads the whole log, and returns the events that do not match their checksums.
func FindChanged(ctx context.Context, db *store.DB) (changed ChangedEvents, err error) {
	_, positions, err := damage.CheckEvents(ctx, private.Reader(db))
	if err != nil {
		return changed, err
	}
	if len(positions) == 0 {
		return changed, nil
	}

	proof, err := ProveNow(ctx, db)
	if err != nil {
		return changed, err
	}
	for _, position := range positions {
		if position <= proof.Horizon && !proof.IsParked(position) {
			changed.Finished = append(changed.Finished, position)
		} else {
			changed.Unfinished = append(changed.Unfinished, position)
		}
	}
	return changed, nil
}
