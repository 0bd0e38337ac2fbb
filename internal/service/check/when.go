package check

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"time"

	"outlog/internal/base/mediatype"
	"outlog/internal/base/private"
	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/jq"
	"outlog/internal/service/settings"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// This file runs each target's `when` expression on sample events, to find mistakes in it.

// dryRunTimeout limits the dry runs of all targets together. Each target gets an equal share.
const trialTime = 4 * time.Second

// eventSample is a source of events for dry runs. It yields only the events whose type matchesType
// accepts.
type sample func(takes func(string) bool) iter.Seq[document.Event]

// dryRunWhens runs each target's `when` on the first sample that has events for that target. It
// returns the results by target name, and their warnings.
func tryWhens(targets []deliver.Spec, samples ...sample) (trials map[string]*jq.DryRunResult, warnings []string, err error) {
	trials = map[string]*jq.DryRunResult{}
	filtered := slices.DeleteFunc(slices.Clone(targets), func(t deliver.Spec) bool { return t.When == "" })

	for _, t := range filtered {
		var trial jq.DryRunResult
		deadline := time.Now().Add(trialTime / time.Duration(len(filtered)))
		for _, events := range samples {
			trial, err = jq.DryRunWhen(t.When, events(typepattern.Matcher(t.Types...)), deadline)
			if err != nil {
				return nil, nil, fmt.Errorf("deliver.%s.when: %w", t.Name, err)
			}
			if trial.Tried > 0 {
				break
			}
		}

		trials[t.Name] = &trial
		for _, doubt := range trial.Warnings {
			warnings = append(warnings, fmt.Sprintf("deliver.%s.when: %s", t.Name, doubt))
		}
	}
	return trials, warnings, nil
}

// recentEvents returns a sample of the log's latest 10,000 events, newest first. It skips events
// that cannot be read: they may just have been pruned, and health checks report a damaged log.
func recentEvents(ctx context.Context, db *store.DB) sample {
	return func(takes func(string) bool) iter.Seq[document.Event] {
		return func(yield func(document.Event) bool) {
			scan := func(rows *sql.Rows, r *outbox.Record) error { return rows.Scan(&r.Position, &r.Type) }
			recent, _ := store.All(ctx, private.Reader(db), scan,
				`SELECT position, type FROM outbox ORDER BY position DESC LIMIT ?`, recentLimit)

			for _, e := range recent {
				if !takes(e.Type) {
					continue
				}

				record, err := outbox.AtFrom(ctx, private.Reader(db), e.Position)
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					continue
				}
				if !yield(document.NewEvent(&record, true)) {
					return
				}
			}
		}
	}
}

// waitingRows returns a sample of the oldest rows of each outbox table, converted to the events
// that they would become.
func waitingRows(ctx context.Context, c *settings.Config) sample {
	tenants, _ := c.TenantFiles() // checkTenants reports a folder that cannot be read
	paths := c.Files()
	tenantOf := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(tenants)) {
		paths = append(paths, tenants[name])
		tenantOf[tenants[name]] = name
	}

	return func(takes func(string) bool) iter.Seq[document.Event] {
		return func(yield func(document.Event) bool) {
			versions := map[outbox.Aggregate]int64{}
			for _, path := range paths {
				batch, _ := FirstRows(ctx, c, path) // checkSource reports a file that cannot be read
				for _, row := range batch.Rows {
					row.Event = intake.WithTenant(row.Event, tenantOf[path])
					e, valid := eventOf(row)
					aggregate := outbox.Aggregate{Type: e.AggregateType, ID: e.AggregateID}
					versions[aggregate]++
					e.AggregateVersion = versions[aggregate]

					if !valid || !takes(e.Type) {
						continue
					}
					if !yield(e) {
						return
					}
				}
			}
		}
	}
}

// previewEvent returns the event document that a row would become, without an id and an aggregate
// version. It also reports whether the row is valid.
func eventOf(row intake.Row) (e document.Event, valid bool) {
	from := row.Event
	r := outbox.Record{
		Position:      row.Number,
		AggregateType: from.AggregateType,
		AggregateID:   from.AggregateID,
		Type:          from.Type,
		SchemaVersion: max(from.SchemaVersion, 1),
		ContentType:   cmp.Or(from.ContentType, "application/json"),
		Payload:       from.Payload,
		CreatedAt:     time.Now().UTC(),
	}
	e = document.NewEvent(&r, true)

	e.Headers = map[string]string{outbox.SourceRow: strconv.FormatInt(row.Number, 10)}
	if !row.CreatedAt.IsZero() {
		e.Headers[outbox.OccurredAt] = row.CreatedAt.UTC().Format(time.RFC3339Nano)
	}
	if row.KeyText != "" {
		e.Headers[outbox.SourceEventID] = row.KeyText
	}
	maps.Copy(e.Headers, from.Headers)

	hasInvalidJSON := mediatype.IsJSON(e.ContentType) && e.Payload == nil
	return e, row.Invalid == "" && !hasInvalidJSON
}

// WhenWarnings runs each target's `when` on the recent events, and returns warnings about likely
// mistakes.
func DoubtfulWhens(ctx context.Context, db *store.DB, targets []deliver.Spec) ([]string, error) {
	_, doubts, err := tryWhens(targets, recentEvents(ctx, db))
	return doubts, err
}
