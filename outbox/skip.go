package outbox

import (
	"context"
	"math"

	"outlog/internal/base/damage"
	"outlog/internal/base/typepattern"
)

// sqlSparsePage returns a query for the next ?2 events after a position, up to the position ?3. It leaves out
// the events whose skipColumn is in the JSON array ?4, except the last event, which shows how far the page
// reaches. That column lies before the payload, so SQLite does not read the payloads of the others.
func sqlSparsePage(columns, skipColumn, after string) string {
	return `
		WITH page (last) AS MATERIALIZED (
			SELECT max(position)
			FROM (SELECT position FROM outbox WHERE position > ` + after + ` AND position <= ?3 ORDER BY position LIMIT +?2))
		SELECT ` + columns + `
		FROM outbox
		WHERE position > ` + after + ` AND position <= (SELECT last FROM page)
			AND (` + skipColumn + ` NOT IN (SELECT value FROM json_each(?4)) OR +position = (SELECT last FROM page))
		ORDER BY position`
}

var sparsePageQuery = sqlSparsePage(columnsWithChecksum, "type", "?1")

// FollowWanted is like Follow, but may leave out events of the types that skipper does not want, and then sets
// isSparse. Such events count for page.Rows, which is required. The last record is always the end of the page.
func (l *Engine) FollowWanted(
	ctx context.Context, after int64, page Page, skipper *typepattern.Skipper,
) (records []Record, isSparse bool, err error) {
	// A consumer of a mirror counts the events of its page, to notice those that arrive late.
	if skipped := skipper.SkippedJSON(); skipped != "" && !l.isMirror {
		records, isSparse, err = l.followSparse(ctx, after, page, skipped)
	} else {
		records, err = l.Follow(ctx, after, page)
	}
	if err != nil {
		return nil, false, err
	}

	end, wanted := after, int64(0)
	for i := range records {
		end = records[i].Position
		if records[i].RawHeaders == damage.CorruptHeaders || skipper.Learn(records[i].Type) {
			wanted++
		}
	}
	skipper.RecordPage(end-after, wanted)
	return records, isSparse, nil
}

// followSparse returns a page from the cache, or else reads one without the types in a JSON array.
func (l *Engine) followSparse(ctx context.Context, after int64, page Page, skipped string) (records []Record, isSparse bool, err error) {
	if cached := l.tail.get(after, page); len(cached) > 0 {
		return cached, false, nil
	}

	if page.Through <= 0 {
		page.Through = math.MaxInt64
	}
	records, err = l.scanPage(ctx, after, page, sparsePageQuery, after, int64(page.Rows), page.Through, skipped)
	if err != nil {
		return nil, false, err
	}
	return records, true, l.repairDamaged(ctx, records)
}
