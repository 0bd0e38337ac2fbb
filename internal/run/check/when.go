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

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/mediatype"
	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/jq"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/outbox"
	"outlog/store"
)

// This file runs each target's `when` expression on sample events, to find mistakes in it.

// dryRunTimeout limits the dry runs of all targets together. Each target gets an equal share.
const dryRunTimeout = 4 * time.Second

// eventSample is a source of events for dry runs. It yields only the events whose type matchesType
// accepts.
type eventSample func(matchesType func(string) bool) iter.Seq[document.Event]

// dryRunWhens runs each target's `when` on the first sample that has events for that target. It
// returns the results by target name, and their warnings.
func dryRunWhens(
	targets []deliver.Spec, samples ...eventSample,
) (dryRuns map[string]*jq.DryRunResult, warnings []string, err error) {
	dryRuns = map[string]*jq.DryRunResult{}
	targetsWithWhen := slices.DeleteFunc(slices.Clone(targets), func(target deliver.Spec) bool {
		return target.When == ""
	})

	for _, target := range targetsWithWhen {
		var result jq.DryRunResult
		deadline := time.Now().Add(dryRunTimeout / time.Duration(len(targetsWithWhen)))
		for _, events := range samples {
			result, err = jq.DryRunWhen(target.When, events(typepattern.Matcher(target.Types...)), deadline)
			if err != nil {
				return nil, nil, fmt.Errorf("deliver.%s.when: %w", target.Name, err)
			}
			if result.Tried > 0 {
				break
			}
		}

		dryRuns[target.Name] = &result
		for _, warning := range result.Warnings {
			warnings = append(warnings, fmt.Sprintf("deliver.%s.when: %s", target.Name, warning))
		}
	}
	return dryRuns, warnings, nil
}

// recentEvents returns a sample of the log's latest 10,000 events, newest first. It skips events
// that cannot be read: they may just have been pruned, and health checks report a damaged log.
func recentEvents(ctx context.Context, db *store.Engine) eventSample {
	reader := db.Reader()
	return func(matchesType func(string) bool) iter.Seq[document.Event] {
		return func(yield func(document.Event) bool) {
			scan := func(rows *sql.Rows, r *outbox.Record) error { return rows.Scan(&r.Position, &r.Type) }
			recent, _ := store.All(ctx, reader, scan, `SELECT position, type FROM `+recentEventsSQL+` ORDER BY position DESC`, recentLimit)

			for _, e := range recent {
				if !matchesType(e.Type) {
					continue
				}

				record, err := outbox.AtFrom(ctx, reader, e.Position)
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					continue
				}
				const includePayload = true
				if !yield(document.NewEvent(&record, includePayload)) {
					return
				}
			}
		}
	}
}

// waitingRows returns a sample of the oldest rows of each outbox table, converted to the events
// that they would become.
func waitingRows(ctx context.Context, config *settings.Config) eventSample {
	tenants, _ := config.TenantFiles() // checkTenants reports a folder that cannot be read.
	paths := config.Files()
	tenantOf := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(tenants)) {
		paths = append(paths, tenants[name])
		tenantOf[tenants[name]] = name
	}

	return func(matchesType func(string) bool) iter.Seq[document.Event] {
		return func(yield func(document.Event) bool) {
			// Number each aggregate's events from 1, as an import into an empty log would.
			versions := map[outbox.Aggregate]int64{}
			for _, path := range paths {
				batch, _ := FirstRows(ctx, config, path) // checkSource reports a file that cannot be read.
				for _, row := range batch.Rows {
					row.Event = intakestate.WithTenant(row.Event, tenantOf[path])
					event, valid := previewEvent(row)
					aggregate := outbox.Aggregate{Type: event.AggregateType, ID: event.AggregateID}
					versions[aggregate]++
					event.AggregateVersion = versions[aggregate]

					if !valid || !matchesType(event.Type) {
						continue
					}
					if !yield(event) {
						return
					}
				}
			}
		}
	}
}

// previewEvent returns the event document that a row would become, without an id and an aggregate
// version. It also reports whether the row is valid.
func previewEvent(row intake.Row) (event document.Event, valid bool) {
	input := row.Event
	record := outbox.Record{
		Position:      row.Number,
		AggregateType: input.AggregateType,
		AggregateID:   input.AggregateID,
		Type:          input.Type,
		SchemaVersion: max(input.SchemaVersion, 1),
		ContentType:   cmp.Or(input.ContentType, "application/json"),
		Payload:       input.Payload,
		CreatedAt:     time.Now().UTC(),
	}
	const includePayload = true
	event = document.NewEvent(&record, includePayload)

	event.Headers = map[string]string{outbox.SourceRow: strconv.FormatInt(row.Number, 10)}
	if !row.CreatedAt.IsZero() {
		event.Headers[outbox.OccurredAt] = row.CreatedAt.UTC().Format(time.RFC3339Nano)
	}
	if row.KeyText != "" {
		event.Headers[outbox.SourceEventID] = row.KeyText
	}
	maps.Copy(event.Headers, input.Headers)

	hasInvalidJSON := mediatype.IsJSON(event.ContentType) && event.Payload == nil
	return event, row.Invalid == "" && !hasInvalidJSON
}

// WhenWarnings runs each target's `when` on the recent events, and returns warnings about likely
// mistakes.
func WhenWarnings(ctx context.Context, db *store.Engine, targets []deliver.Spec) ([]string, error) {
	_, warnings, err := dryRunWhens(targets, recentEvents(ctx, db))
	return warnings, err
}
