package headquarters

import (
	"context"
	"database/sql"
	"time"

	"outlog/store"
)

// swapWarningPeriod is how long headquarters warns that two sites have swapped their tokens.
// The warning expires, because the swap may be intended.
const swapShown = 7 * 24 * time.Hour

// findSwaps detects pairs of sites that have swapped their tokens, and sets their swappedWith.
// Each site of such a pair runs on a data directory that headquarters first saw under the
// other's name. One direction alone proves nothing, because shops that start from the same disk
// image share a directory's id.
func findSwaps(ctx context.Context, q store.Querier, sites []Site, now time.Time) (err error) {
	// These maps are loaded only if a site has recently changed its directory.
	var firstSite, lastLog map[string]string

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
			firstSite, err = readPairs(ctx, q, `SELECT log_id, site FROM fleet_logs ORDER BY number DESC`)
			if err != nil {
				return err
			}
			lastLog, err = readPairs(ctx, q, `SELECT site, log_id FROM fleet_logs ORDER BY seen_at, number`)
			if err != nil {
				return err
			}
		}

		other := firstSite[last.LogID]
		otherUsesOurDirectory := firstSite[lastLog[other]] == s.Name
		if other != s.Name && otherUsesOurDirectory {
			s.swappedWith = other
		}
	}
	return nil
}

// queryMap returns a map from the first column of a query to its second column. If several rows
// have the same key, the last row wins.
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
	return "its token seems to be swapped with that of " + s.swappedWith +
		", so the new events of each are imported under the other's name"
}
