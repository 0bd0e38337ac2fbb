package consumerstate

import (
	"context"
	"database/sql"
	"slices"

	"outlog/internal/base/typepattern"
	"outlog/store"
)

// Version 0.8 changes targets without recording that, before an upgrade or after a rollback. This file
// corrects the record by what that version has stored.

// knownTypesPath is the JSON path of a copy of a target's types in outlog_consumers.retired_at. The two differ
// once version 0.8 has changed the types.
const knownTypesPath = `$.outlog_types`

// ConfirmTypes notes that this version knows a target's stored types. Call it whenever they change.
func ConfirmTypes(ctx context.Context, tx *store.Tx, name string) error {
	const query = `
		UPDATE outlog_consumers SET retired_at = json_set(retired_at, '` + knownTypesPath + `', types)
		WHERE name = ? AND retired_at ->> '` + knownTypesPath + `' IS NOT types`

	_, err := tx.ExecContext(ctx, query, name)
	return err
}

// dropOutdated forgets the recorded configuration if version 0.8 has changed any target's types, as if this
// were the first upgrade. It keeps only the handovers that still match the stored types.
func (all *Handovers) dropOutdated(ctx context.Context, q store.Querier) error {
	const selectChanged = `SELECT name FROM outlog_consumers WHERE retired_at ->> '` + knownTypesPath + `' <> types`

	changed, err := store.All(ctx, q, scanName, selectChanged)
	if err != nil {
		return err
	}
	if len(changed) == 0 {
		return nil
	}
	stored, err := StoredTypes(ctx, q)
	if err != nil {
		return err
	}

	clear(all.types)
	all.list = slices.DeleteFunc(all.list, func(h handover) bool {
		hasReturned := slices.Contains(changed, h.from) && stored.takes(h.from, h.pattern)
		return !h.isDone || hasReturned || !stored.takes(h.to, h.pattern)
	})
	return nil
}

// dropAbandoned bypasses the targets that were removed without ForgetTarget, as version 0.8 does.
func (all *Handovers) dropAbandoned(ctx context.Context, q store.Querier) error {
	existing, err := store.All(ctx, q, scanName, `SELECT name FROM outlog_consumers`)
	if err != nil {
		return err
	}

	for _, h := range slices.Clone(all.list) {
		if h.isDone && !slices.Contains(existing, h.to) {
			delete(all.types, h.to)
			all.bypass(h.to)
		}
	}
	return nil
}

// readPredecessors adds the handovers that version 0.8 has made to targets which are not recorded yet.
func (all *Handovers) readPredecessors(ctx context.Context, q store.Querier) error {
	// That version keeps its entry after a rollback, so leave out an old target that has run with the type since.
	const query = `
		SELECT old.name, new.name, pattern.value
		FROM outlog_consumers new, json_each(new.retired_at, '$.outlog_predecessors') p, json_each(new.types) pattern
		JOIN outlog_consumers old ON old.name = p.key
		WHERE new.updated_at > old.updated_at OR pattern.value NOT IN (SELECT value FROM json_each(old.types))`

	scan := func(rows *sql.Rows, h *handover) error { return rows.Scan(&h.from, &h.to, &h.pattern) }
	found, err := store.All(ctx, q, scan, query)
	if err != nil {
		return err
	}

	for _, h := range found {
		if _, isRecorded := all.types[h.to]; !isRecorded {
			h.pattern = typepattern.FromGlob(h.pattern)
			h.lost = lostUnrecorded
			h.isDone = true
			all.list = append(all.list, h)
		}
	}
	return nil
}
