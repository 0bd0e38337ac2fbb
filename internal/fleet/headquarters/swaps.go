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
//
// Sites A and B have swapped if A now sends from B's original data directory, and B from A's. One
// direction alone proves nothing, because shops that start from one disk image share a directory id.
func findSwaps(ctx context.Context, q store.Querier, sites []Site, now time.Time) (err error) {
	// These maps are loaded only if a site has recently changed its directory. queryMap keeps the
	// last row for each key. So the descending query yields the first site that used each directory
	// (`log_id`), and the ascending query yields each site's latest directory.
	var firstSiteByDirectory, latestDirectoryBySite map[string]string

	for i := range sites {
		site := &sites[i]
		// A change of directory begins a second site log.
		if len(site.Logs) < 2 {
			continue
		}
		latest := &site.Logs[len(site.Logs)-1]
		hasChangedDirectory := latest.DirectoryID != site.Logs[0].DirectoryID
		if !hasChangedDirectory || now.Sub(latest.BeganAt) > swapWarningPeriod {
			continue
		}

		if firstSiteByDirectory == nil {
			firstSiteByDirectory, err = queryMap(ctx, q, `SELECT log_id, site FROM fleet_logs ORDER BY number DESC`)
			if err != nil {
				return err
			}
			latestDirectoryBySite, err = queryMap(ctx, q, `SELECT site, log_id FROM fleet_logs ORDER BY seen_at, number`)
			if err != nil {
				return err
			}
		}

		firstOwner := firstSiteByDirectory[latest.DirectoryID]
		if firstOwner == site.Name {
			continue
		}

		// This site runs on firstOwner's directory. Check whether the reverse holds too.
		ownersCurrentDirectory := latestDirectoryBySite[firstOwner]
		if firstSiteByDirectory[ownersCurrentDirectory] == site.Name {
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
