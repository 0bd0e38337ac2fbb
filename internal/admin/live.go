package admin

import (
	"context"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/store"
)

// liveState says whether a process runs a consumer or relay, and which events workers have leased.
type liveState struct {
	hasOwner, runs bool
	leaseEnds      map[string]time.Time // by event id
}

func readLiveState(ctx context.Context, db *store.DB, q store.Querier, name string) (s liveState, err error) {
	if _, s.hasOwner, err = platform.OwnerOf(db.Path()); err != nil {
		return s, err
	}
	if parked.IsRelay(name) {
		s.runs = s.hasOwner
		return s, nil
	}

	s.leaseEnds = leaseEnds(db, name)
	s.runs, err = isRunning(ctx, db, q, name)
	return s, err
}

func (s liveState) addTo(facts *delivery.Facts, eventID string) {
	facts.Stopped = !s.runs
	facts.Removed = !s.runs && s.hasOwner
	facts.LeasedUntil = s.leaseEnds[eventID]
}

// AddLiveState updates the status of each unfinished delivery in list, according to whether its
// consumer is running and whether a worker has leased the event.
func AddLiveState(ctx context.Context, db *store.DB, list []delivery.Delivery) error {
	states := map[string]liveState{}
	for i := range list {
		d := &list[i]
		if !d.State.IsOpen() {
			continue
		}

		if _, known := states[d.Consumer]; !known {
			state, err := readLiveState(ctx, db, private.Reader(db), d.Consumer)
			if err != nil {
				return err
			}
			states[d.Consumer] = state
		}
		states[d.Consumer].addTo(&d.Facts, d.EventID)
		d.Status = d.Facts.StatusAt(db.Now())
	}
	return nil
}
