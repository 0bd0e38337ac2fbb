package headquarters

import (
	"context"
	"database/sql"
	"time"

	"outlog/store"
)

// swapShown is how long headquarters reports that two sites have exchanged their names. The
// report ends by itself, because the exchange may be intended.
const swapShown = 7 * 24 * time.Hour

// findSwaps sets swappedWith for each site if it and another run on a data directory that
// headquarters first saw under the other's name. One direction alone proves nothing: shops that
// start from one disk image share a directory's id.
func findSwaps(ctx context.Context, q store.Querier, sites []Site, now time.Time) (err error) {
	var firstSite, lastLog map[string]string // by the id of a directory, and by site
	for i := range sites {
		s := &sites[i]
		if len(s.Logs) < 2 {
			continue
		}
		last := &s.Logs[len(s.Logs)-1]
		if last.LogID == s.Logs[0].LogID || now.Sub(last.BeganAt) > swapShown {
			continue
		}
		if firstSite == nil {
			if firstSite, err = readPairs(ctx, q, `SELECT log_id, site FROM fleet_logs ORDER BY number DESC`); err != nil {
				return err
			}
			if lastLog, err = readPairs(ctx, q, `SELECT site, log_id FROM fleet_logs ORDER BY seen_at, number`); err != nil {
				return err
			}
		}
		if other := firstSite[last.LogID]; other != s.Name && firstSite[lastLog[other]] == s.Name {
			s.swappedWith = other
		}
	}
	return nil
}

// readPairs returns the second column of a query by the first. Of several rows, the last counts.
func readPairs(ctx context.Context, q store.Querier, query string) (map[string]string, error) {
	pairs := map[string]string{}
	_, err := store.All(ctx, q, func(rows *sql.Rows, _ *struct{}) error {
		var key, value string
		err := rows.Scan(&key, &value)
		pairs[key] = value
		return err
	}, query)
	return pairs, err
}

func (s *Site) swapNote() string {
	return "its token seems to be swapped with that of " + s.swappedWith + ", so the new events of each are imported under the other's name"
}
