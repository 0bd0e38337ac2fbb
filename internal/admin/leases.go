package admin

import (
	"context"
	"path/filepath"
	"strings"
	"time"

	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/store"
)

// outlog cannot detect that a worker has died, so an operator can revoke the worker's lease. The
// request is an entry in the event's history, which the process that runs the target reads.

// readLeaseExpiries returns the expiry time of each active lease of a target, by event id. The
// map is empty if the leases cannot be read.
func readLeaseExpiries(db *store.DB, target string) map[string]time.Time {
	expiries := map[string]time.Time{}
	for _, dir := range []string{filepath.Dir(db.Path()), db.Path() + targetfile.DirSuffix} {
		leases, _ := targetfile.ReadLeases(targetfile.Path(dir, targetfile.Leases, target), nil)
		for _, lease := range leases {
			if lease.Until.After(time.Now()) {
				expiries[lease.EventID] = lease.Until.UTC()
			}
		}
	}
	return expiries
}

// revokeLease requests the end of a worker's lease on the selected event. It returns 1 if the
// event is leased, and 0 otherwise. The selector must name both the event and the target,
// because other workers may be healthy.
func revokeLease(ctx context.Context, db *store.DB, s Selector, reason string) (n int, err error) {
	namesOneDelivery := s.EventID != "" && s.Consumer != ""
	if !namesOneDelivery || !s.States.hasAny(Retrying) {
		return 0, nil
	}
	if _, isLeased := readLeaseExpiries(db, s.Consumer)[s.EventID]; !isLeased {
		return 0, nil
	}

	entry := parked.HistoryEntry{Reason: strings.TrimSuffix(delivery.LeaseRevokedPrefix+": "+reason, ": ")}
	var action bulkAction
	action.apply = func(tx *store.Tx, queue parked.Queue, _ parked.HistoryEntry, _ []selectedDelivery) (int, error) {
		return queue.RecordRetryRequest(ctx, tx, entry, s.EventID)
	}
	return action.run(ctx, db, []selectedDelivery{{consumer: s.Consumer, eventID: s.EventID}})
}
