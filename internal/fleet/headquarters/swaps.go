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

// markSwappedSites sets swappedWith for pairs of sites that have recently swapped their tokens. After such
// a swap, each site's events come from the other site's data directory.
func markSwappedSites(ctx context.Context, q store.Querier, sites []Site, now time.Time) (err error) {
	var owners *directoryOwners // read on first use, because most fleets never need it
	for i := range sites {
		site := &sites[i]
		if !site.mayHaveSwappedRecently(now) {
			continue
		}

		if owners == nil {
			if owners, err = readDirectoryOwners(ctx, q); err != nil {
				return err
			}
		}
		site.swappedWith = owners.swapPartner(site)
	}
	return nil
}

// mayHaveSwappedRecently reports whether the site has recently begun a log from a data directory
// other than its original one. swapPartner then decides whether that is a swap.
func (s *Site) mayHaveSwappedRecently(now time.Time) bool {
	if len(s.Logs) < 2 {
		return false
	}

	original, latest := &s.Logs[0], s.latestLog() // Logs are sorted by LastSeen.
	usesOtherDirectory := latest.DirectoryID != original.DirectoryID
	beganRecently := now.Sub(latest.BeganAt) <= swapWarningPeriod
	return usesOtherDirectory && beganRecently
}

// directoryOwners says which sites have used which data directories.
type directoryOwners struct {
	firstSiteByDirectory  map[string]string
	latestDirectoryBySite map[string]string
}

func readDirectoryOwners(ctx context.Context, q store.Querier) (owners *directoryOwners, err error) {
	owners = &directoryOwners{}
	owners.firstSiteByDirectory, err = firstValueByKey(ctx, q,
		`SELECT log_id AS directory_id, site FROM fleet_logs ORDER BY number`) // The oldest log is first.
	if err != nil {
		return nil, err
	}
	owners.latestDirectoryBySite, err = firstValueByKey(ctx, q,
		`SELECT site, log_id AS directory_id FROM fleet_logs ORDER BY seen_at DESC, number DESC`)
	return owners, err
}

// swapPartner returns the site that has swapped tokens with the given one, or "". Two sites have
// swapped if each now sends from the other's original data directory. One direction alone proves
// nothing, because sites that start from one disk image share a directory id.
func (o *directoryOwners) swapPartner(site *Site) string {
	partner := o.firstSiteByDirectory[site.latestLog().DirectoryID]
	if partner == site.Name {
		return "" // The site sends from a directory of its own.
	}

	partnersDirectory := o.latestDirectoryBySite[partner]
	if o.firstSiteByDirectory[partnersDirectory] != site.Name {
		return "" // The partner does not send from this site's directory.
	}
	return partner
}

// firstValueByKey runs a query that selects a key and a value, and returns each key's first value.
func firstValueByKey(ctx context.Context, q store.Querier, query string) (map[string]string, error) {
	type pair struct{ key, value string }
	pairs, err := store.All(ctx, q, func(rows *sql.Rows, p *pair) error { return rows.Scan(&p.key, &p.value) }, query)
	if err != nil {
		return nil, err
	}

	values := map[string]string{}
	for _, p := range pairs {
		if _, exists := values[p.key]; !exists {
			values[p.key] = p.value
		}
	}
	return values, nil
}

func (s *Site) swapNote() string {
	return "its token seems to be swapped with that of " + s.swappedWith +
		", so the new events of each are imported under the other's name"
}
