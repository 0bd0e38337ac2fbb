package headquarters

import (
	"context"
	"time"

	"outlog/store"
)

// swapShown is how long headquarters reports that two sites have exchanged their names. The
// report ends by itself, because the exchange may be intended.
const swapShown = 7 * 24 * time.Hour

// findSwap sets swappedWith if this site and another each run on a data directory that
// headquarters first saw under the other's name. One direction alone proves nothing: shops that
// start from one disk image share a directory's id.
func (s *Site) findSwap(ctx context.Context, q store.Querier, now time.Time) error {
	if len(s.Logs) < 2 {
		return nil
	}
	last := &s.Logs[len(s.Logs)-1]
	if last.LogID == s.Logs[0].LogID || now.Sub(last.BeganAt) > swapShown {
		return nil
	}
	_, err := store.Found(q.QueryRowContext(ctx, `WITH
		other AS (SELECT site FROM fleet_logs WHERE log_id = ?2 ORDER BY number LIMIT 1),
		theirs AS (SELECT log_id FROM fleet_logs WHERE site = (SELECT site FROM other) ORDER BY seen_at DESC, number DESC LIMIT 1)
		SELECT site FROM other WHERE site <> ?1
			AND ?1 = (SELECT site FROM fleet_logs WHERE log_id = (SELECT log_id FROM theirs) ORDER BY number LIMIT 1)`, s.Name, last.LogID), &s.swappedWith)
	return err
}

func (s *Site) swapNote() string {
	return "its token seems to be swapped with that of " + s.swappedWith + ", so the new events of each are imported under the other's name"
}
