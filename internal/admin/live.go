package admin

import (
	"context"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/store"
)

// liveState says whether a process runs a consumer or relay, and which events workers have leased.
type liveState struct {
	hasOwner, isRunning bool
	leases              map[string]targetfile.Lease // by event id
}

// readLiveState finds out whether the named consumer or relay is running, and which of its events
// workers have leased. A relay counts as running whenever a process owns the database.
func readLiveState(ctx context.Context, db *store.DB, q store.Querier, name string) (s liveState, err error) {
	if _, s.hasOwner, err = platform.OwnerOf(db.Path()); err != nil {
		return s, err
	}
	if parked.IsRelay(name) {
		s.isRunning = s.hasOwner
		return s, nil
	}

	s.leases = readActiveLeases(db, name)
	s.isRunning, err = isConsumerRunning(ctx, db, q, name)
	return s, err
}

func (s liveState) addTo(facts *delivery.Facts, eventID string) {
	facts.Stopped = !s.isRunning
	facts.Removed = !s.isRunning && s.hasOwner
	facts.LeasedSince = s.leases[eventID].Since.UTC()
	facts.LeasedUntil = s.leases[eventID].Until.UTC()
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

		if _, isCached := states[d.Consumer]; !isCached {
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
