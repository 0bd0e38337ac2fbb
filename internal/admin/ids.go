package admin

import (
	"context"
	"database/sql"
	"fmt"
	"regexp"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/intake"
	"outlog/store"
)

// idPrefix matches the beginning of an event id that is long enough to mean one, as a narrow
// terminal may cut it.
var idPrefix = regexp.MustCompile(`^[0-7][0-9A-HJKMNP-TV-Z]{7,24}$`)

// EventIDs returns the ids of the events that a text names: the event with that id, else those
// made from rows with that id of the application's, else up to two whose id begins with it. Of
// several with that beginning it prefers those that are parked.
func EventIDs(ctx context.Context, db *store.DB, text string) ([]string, error) {
	read := func(query string, args ...any) ([]string, error) {
		return store.All(ctx, private.Reader(db), func(rows *sql.Rows, id *string) error { return rows.Scan(id) }, query, args...)
	}
	ids, err := read(`SELECT event_id FROM outbox WHERE event_id = ?`, strings.ToUpper(text))
	if err != nil {
		return nil, err
	}
	if len(ids) > 0 {
		return ids, nil
	}
	ids, err = intake.EventIDs(ctx, db, text)
	prefix := strings.ToUpper(strings.TrimSuffix(text, "…"))
	if err != nil {
		return ids, err
	}
	if len(ids) > 0 || !idPrefix.MatchString(prefix) {
		return ids, nil
	}
	ids, err = delivery.ParkedIDs(ctx, private.Reader(db), prefix, 2)
	if err != nil {
		return ids, err
	}
	if len(ids) == 0 {
		ids, err = read(`SELECT event_id FROM outbox WHERE event_id > ?1 AND event_id < ?1 || '~' LIMIT 2`, prefix)
	}
	return ids, err
}

// OneEventID is EventIDs for an action, which needs exactly one. If the text names no event in
// the log, it returns the text in upper case, which may be the id of an invalid row.
func OneEventID(ctx context.Context, db *store.DB, text string) (string, error) {
	if text == "" {
		return "", nil
	}
	ids, err := EventIDs(ctx, db, text)
	switch {
	case err != nil:
		return "", err
	case len(ids) == 0:
		return strings.ToUpper(text), nil
	case len(ids) > 1:
		return "", fmt.Errorf("%s matches several events, such as %s and %s; give the whole id of one", text, ids[0], ids[1])
	}
	return ids[0], nil
}
