package delivery

import (
	"context"

	"outlog/internal/base/damage"
	"outlog/store"
)

// DamagedEvents has the positions of the events that do not match their checksums.
type DamagedEvents struct {
	Finished   []int64 // No target needs these any more.
	Unfinished []int64
}

// FindDamagedEvents reads the whole log, and returns the events that do not match their checksums.
// It separates those that all consumers and relays have finished from those that are still needed.
func FindDamagedEvents(ctx context.Context, db *store.Engine) (damaged DamagedEvents, err error) {
	_, positions, err := damage.CheckEvents(ctx, db.Reader())
	if err != nil {
		return damaged, err
	}
	if len(positions) == 0 {
		return damaged, nil
	}

	proof, err := ProveNow(ctx, db)
	if err != nil {
		return damaged, err
	}
	for _, position := range positions {
		allCursorsHavePassed := position <= proof.Horizon
		if allCursorsHavePassed && !proof.IsParked(position) {
			damaged.Finished = append(damaged.Finished, position)
		} else {
			damaged.Unfinished = append(damaged.Unfinished, position)
		}
	}
	return damaged, nil
}
