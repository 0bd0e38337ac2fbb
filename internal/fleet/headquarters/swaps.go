package headquarters

import (
	"context"
	"database/sql"
	"time"

	"outlog/store"
)

// swapWarningPeriod is how long headquarters warns that two sites have swapped their tokens.
// The warning expires, because the swap may be intended.
const swapWarningPeriod = 7 * 24 * time.Hour

// findSwaps detects pairs of sites that have swapped their tokens, and sets their swappedWith.
// Each site of such a pair runs on a data directory that headquarters first saw under the
// other's name. One direction alone proves nothing, because shops that start from the same disk
// image share a directory's id.
func findSwaps(ctx context.Context, q store.Querier, sites []Site, now time.Time) (err error) {
	// A LogID identifies a data directory. These maps are loaded only if a site has recently changed
	// its directory. In both queries, the last row for a key wins.
	var firstSiteByLogID, latestLogIDBySite map[string]string

	for i := range sites {
		site := &sites[i]
		if len(site.Logs) < 2 {
			continue
		}
		latest := &site.Logs[len(site.Logs)-1]
		hasChangedDirectory := latest.LogID != site.Logs[0].LogID
		if !hasChangedDirectory || now.Sub(latest.BeganAt) > swapWarningPeriod {
			continue
		}

		if firstSiteByLogID == nil {
			firstSiteByLogID, err = queryMap(ctx, q, `SELECT log_id, site FROM fleet_logs ORDER BY number DESC`)
			if err != nil {
				return err
			}
			latestLogIDBySite, err = queryMap(ctx, q, `SELECT site, log_id FROM fleet_logs ORDER BY seen_at, number`)
			if err != nil {
				return err
			}
		}

		firstOwner := firstSiteByLogID[latest.LogID]
		if firstOwner == site.Name {
			continue
		}

		// This site runs on firstOwner's directory. Check whether the reverse holds too.
		ownersCurrentDirectory := latestLogIDBySite[firstOwner]
		if firstSiteByLogID[ownersCurrentDirectory] == site.Name {
			site.swappedWith = firstOwner
		}
	}
	return nil
}

// queryMap returns a map from the first column of a query to its second column. If several rows
// have the same key, the last row wins.
func queryMap(ctx context.Context, q store.Querier, query string) (map[string]string, error) {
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
