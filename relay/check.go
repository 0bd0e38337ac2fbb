package relay

import (
	"context"
	"fmt"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// Checks are the consistency checks of the relay's tables, which `outlog verify` runs.
var Checks = []store.Check{{Name: "published or pending", Run: checkPublications}}

// faults are the ways in which publications and parked events can contradict
// the log. Each query takes the prune horizon and the relay's cursor and
// returns a position.
var faults = []struct{ what, query string }{
	{"the publication that begins there has more or fewer events than sequences", `
SELECT first_position FROM outlog_publications
 WHERE first_position > ?1 AND last_stream_seq - first_stream_seq + 1 <>
       (SELECT count(*) FROM outbox WHERE position BETWEEN first_position AND last_position)`},
	{"the publication that begins there overlaps another in positions", `
SELECT first_position FROM (SELECT first_position, lag(last_position) OVER (ORDER BY first_position) AS before FROM outlog_publications)
 WHERE first_position <= before`},
	{"the publication that begins there overlaps another in sequences", `
SELECT first_position FROM (SELECT first_position, first_stream_seq, lag(last_stream_seq) OVER (ORDER BY first_stream_seq) AS before FROM outlog_publications)
 WHERE first_stream_seq <= before`},
	{"it is published although the relay is not yet there", `
SELECT last_position FROM outlog_publications WHERE last_position > ?2`},
	{"it is both published and parked at the relay", `
SELECT k.position FROM ` + parked.OfRelay + ` k WHERE k.position <=
       (SELECT last_position FROM outlog_publications WHERE first_position <= k.position ORDER BY first_position DESC LIMIT 1)`},
	{"it is neither published, parked, discarded nor skipped although the relay is past it", `
WITH seen (first, last) AS (SELECT first_position, last_position FROM outlog_publications UNION ALL SELECT ?1, ?1),
     gap (after, before) AS (SELECT max(last) OVER (ORDER BY first ROWS UNBOUNDED PRECEDING), lead(first, 1, ?2 + 1) OVER (ORDER BY first) FROM seen)
SELECT o.position FROM gap JOIN outbox o ON o.position > gap.after AND o.position < min(gap.before, ?2 + 1)
 WHERE ` + notSetAside + `
   AND NOT EXISTS (SELECT 1 FROM outlog_skips s WHERE s.consumer = 'relay' AND o.position > s.after_position AND o.position <= s.through_position)`},
}

// checkPublications checks the relay to the stream, and the one to headquarters if there is
// one.
func checkPublications(ctx context.Context, q store.Querier) (string, error) {
	var upstream bool
	err := q.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM outlog_relay WHERE name = 'upstream')`).Scan(&upstream)
	if err != nil {
		return "", err
	}
	detail, err := ofStream.check(ctx, q)
	if err != nil {
		return detail, err
	}
	if !upstream {
		return detail, nil
	}
	there, err := ofHeadquarters.check(ctx, q)
	if err != nil {
		return "", fmt.Errorf("headquarters: %w", err)
	}
	return detail + "; headquarters: " + there, nil
}

// check proves that each event up to the relay's cursor is in exactly one publication, or
// parked at the relay, discarded there, or was too old when the stream was rebuilt; that
// none after the cursor is; and that each publication has as many events as sequences, its
// own.
func (w rows) check(ctx context.Context, q store.Querier) (string, error) {
	var pruned, cursor int64
	var mirror bool
	err := q.QueryRowContext(ctx, w.in(`SELECT m.pruned_through, r.position, EXISTS (SELECT 1 FROM outlog_relay WHERE name = 'mirror')
		FROM outlog_meta m, outlog_relay r WHERE r.name = 'main'`)).Scan(&pruned, &cursor, &mirror)
	if err != nil {
		return "", err
	}
	if mirror {
		return "nothing is published from a mirror", nil
	}
	for _, f := range faults {
		var position int64
		found, err := store.Found(q.QueryRowContext(ctx, w.in(f.query+" LIMIT 1"), pruned, cursor), &position)
		if found {
			err = fmt.Errorf("event at position %d: %s", position, f.what)
		}
		if err != nil {
			return "", err
		}
	}
	var published, waiting, pending int64
	err = q.QueryRowContext(ctx, w.in(`SELECT
		(SELECT coalesce(sum(last_stream_seq - first_stream_seq + 1), 0) FROM outlog_publications),
		(SELECT count(*) FROM `+parked.OfRelay+`),
		(SELECT count(*) FROM outbox o WHERE position > ? AND NOT EXISTS (SELECT 1 FROM `+parked.OfRelay+` k WHERE k.event_id = o.event_id))`),
		cursor).Scan(&published, &waiting, &pending)
	return fmt.Sprintf("%d published, %d parked, %d pending", published, waiting, pending), err
}
