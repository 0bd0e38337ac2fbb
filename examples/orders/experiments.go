package orders

import (
	"context"
	"database/sql"
	"errors"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/consumer"
	"outlog/store"
)

// This file has the page's experiments, which make a handler fail on purpose, or offer it an event twice. The
// page stores the choice of a failure in a header of the order's event, and all that it shows afterwards is
// read from outlog's tables.
//
// Delete this file and its test in your own service.

const experimentHeader = "shop_experiment"

type experiment struct {
	ID, Title, Consumer, Explanation string

	// fail runs after the handler has written its effect, and returns the result of the attempt.
	fail func(history) error
}

var experiments = []experiment{
	{
		ID:       "repeat",
		Title:    "A rollback and a retry",
		Consumer: Inventory,
		Explanation: "The first attempt reserves the stock, and then fails. Its reservation and its inbox row " +
			"are undone together, so the second attempt reserves nothing twice.",
		fail: func(h history) error {
			if len(h.Failures) > 0 {
				return nil
			}
			return errors.New("failed after reserving the stock")
		},
	},
	{
		ID:       "backoff",
		Title:    "A temporary failure",
		Consumer: Notifications,
		Explanation: "The notification fails three times, and each pause is twice as long. Cancel this order " +
			"meanwhile: that notification waits for the first. Other orders pass.",
		fail: func(h history) error {
			if len(h.Failures) >= 3 {
				return nil
			}

			// The default backoff begins at 100 ms, which is too short to watch.
			return consumer.RetryAfter(3*time.Second<<len(h.Failures), errors.New("the mailbox is busy"))
		},
	},
	{
		ID:       "poison",
		Title:    "A poison event",
		Consumer: Notifications,
		Explanation: "No further attempt can help, so the event becomes a dead letter. It is kept until an operator " +
			"decides. While it is dead, follow the link OrderCreated to the console, and retry it there.",
		fail: func(h history) error {
			if h.WasRetried {
				return nil // The operator has fixed the cause.
			}
			return consumer.Permanent(errors.New("the address is invalid"))
		},
	},
}

// experimentByID returns nil for an unknown id.
func experimentByID(id string) *experiment {
	i := slices.IndexFunc(experiments, func(e experiment) bool { return e.ID == id })
	if i < 0 {
		return nil
	}
	return &experiments[i]
}

func (extras) eventHeaders(form url.Values) (map[string]string, error) {
	id := form.Get("experiment")
	if id == "" {
		return nil, nil
	}
	if experimentByID(id) == nil {
		return nil, badRequest("experiment", "is not known")
	}
	return map[string]string{experimentHeader: id}, nil
}

func (extras) wrap(consumerName string, handler createdHandler) createdHandler {
	return func(ctx context.Context, tx *store.Tx, e consumer.Event[OrderCreated]) error {
		if err := handler(ctx, tx, e); err != nil {
			return err
		}
		chosen := experimentByID(e.Headers[experimentHeader])
		if chosen == nil || chosen.Consumer != consumerName {
			return nil
		}

		h, err := readHistory(ctx, tx, consumerName, e.ID)
		if err != nil {
			return err
		}
		return chosen.fail(h)
	}
}

// history is what outlog has stored about one consumer's work on an event.
type history struct {
	Failures   []attempt
	WasRetried bool // by an operator, after it was dead
	InboxRows  int
}

type attempt struct {
	At    time.Time
	Pause time.Duration // since the attempt before it
	Error string        // "" if it has succeeded
}

func readHistory(ctx context.Context, q store.Querier, consumerName, eventID string) (h history, err error) {
	const ofEvent = ` WHERE consumer = ?1 AND event_id = ?2`

	scan := func(rows *sql.Rows, a *attempt) error {
		var micros int64
		err := rows.Scan(&micros, &a.Error)
		a.At = timeFromMicros(micros)
		return err
	}
	h.Failures, err = store.All(ctx, q, scan,
		`SELECT at, error FROM outlog_attempts`+ofEvent+` AND outcome = 'failed' ORDER BY id`, consumerName, eventID)
	if err != nil {
		return h, err
	}

	err = q.QueryRowContext(ctx, `
		SELECT EXISTS (SELECT 1 FROM outlog_attempts`+ofEvent+` AND outcome = 'redriven'),
			(SELECT count(*) FROM outlog_inbox`+ofEvent+`)`, consumerName, eventID).Scan(&h.WasRetried, &h.InboxRows)
	return h, err
}

// attempts returns the failures and the success, if there is one, with their pauses.
func (h history) attempts(outcome consumer.Outcome) []attempt {
	attempts := slices.Clone(h.Failures)
	if outcome.AppliedAt != nil {
		attempts = append(attempts, attempt{At: *outcome.AppliedAt})
	}
	for i := 1; i < len(attempts); i++ {
		attempts[i].Pause = attempts[i].At.Sub(attempts[i-1].At).Round(10 * time.Millisecond)
	}
	return attempts
}

func (extras) orderFields(form url.Values) (template.HTML, error) {
	return renderExperiment("fields", map[string]any{"Experiments": experiments, "Chosen": form.Get("experiment")})
}

func (extras) orderDetails(ctx context.Context, q store.Querier, order View, query url.Values, mayAct bool) (template.HTML, error) {
	if len(order.Events) == 0 {
		return "", nil
	}

	failure, err := describeFailure(ctx, q, order)
	if err != nil {
		return "", err
	}
	duplicate, err := describeDuplicate(ctx, q, order, query, mayAct)
	return failure + duplicate, err
}

// describeFailure shows the attempts of an order's experiment, if it has one.
func describeFailure(ctx context.Context, q store.Querier, order View) (template.HTML, error) {
	const selectChoice = `SELECT iif(json_valid(headers), headers ->> ?, NULL) FROM outbox WHERE position = ?`

	event := order.Events[0]
	var id sql.NullString
	if err := q.QueryRowContext(ctx, selectChoice, experimentHeader, event.Position).Scan(&id); err != nil {
		return "", err
	}
	chosen := experimentByID(id.String)
	if chosen == nil {
		return "", nil
	}

	h, err := readHistory(ctx, q, chosen.Consumer, event.ID)
	if err != nil {
		return "", err
	}
	var outcome consumer.Outcome
	if i := slices.IndexFunc(event.Consumers, func(o consumer.Outcome) bool { return o.Name == chosen.Consumer }); i >= 0 {
		outcome = event.Consumers[i]
	}

	return renderExperiment("details", map[string]any{
		"Experiment": chosen,
		"Attempts":   h.attempts(outcome),
		"Parked":     outcome.Parked,
		"EventID":    event.ID,
		"InboxRows":  h.InboxRows,
		"Order":      order,
	})
}

// canOfferAgainSQL holds if the inbox of the consumer c would refuse the event of its row i, and all later ones
// that it has passed. Old inbox rows are deleted, and events that an operator has skipped have none.
// A paused consumer would keep the lost cursor, and a reset could then record applied events as skipped.
const canOfferAgainSQL = `
	NOT c.paused AND i.position > max(c.inbox_through, c.start_position, (SELECT pruned_through FROM outlog_meta))
	AND NOT EXISTS (SELECT 1 FROM outlog_skips WHERE consumer = c.name AND through_position >= i.position)`

// submit offers an applied event to the inventory again, as if that consumer had lost its cursor.
//
// No application should write to outlog's tables like this. To replay events, use `outlog targets reset`.
func (extras) submit(r *http.Request, db *store.DB, next *url.URL) error {
	// ahead_through keeps the old cursor, and a new generation stops a batch that has begun with it.
	const loseCursor = `
		UPDATE outlog_consumers AS c
		SET position = min(c.position, i.position - 1),
			ahead_through = max(c.ahead_through, c.position),
			generation = c.generation + 1
		FROM outlog_inbox i
		WHERE c.name = ?1 AND i.consumer = ?1 AND i.event_id = ?2 AND ` + canOfferAgainSQL

	if r.PostForm.Get("do") != "duplicate" {
		return errUnknownForm
	}
	eventID := r.PostForm.Get("event")
	next.RawQuery = url.Values{"order": {r.PostForm.Get("id")}, "duplicate": {eventID}}.Encode()
	next.Fragment = "orders"

	return db.Update(r.Context(), func(tx *store.Tx) error {
		count, err := store.Affected(tx.ExecContext(r.Context(), loseCursor, Inventory, eventID))
		if err != nil {
			return err
		}
		if count == 0 {
			return badRequest("event", "is not applied yet or too old, or inventory is paused or has skipped a later event")
		}
		return nil
	})
}

// describeDuplicate shows the button that offers an order's first event again, and what has come of that.
func describeDuplicate(ctx context.Context, q store.Querier, order View, query url.Values, mayAct bool) (template.HTML, error) {
	const selectInboxRow = `
		SELECT i.applied_at, c.position, c.ahead_through, ` + canOfferAgainSQL + `
		FROM outlog_consumers c JOIN outlog_inbox i ON i.consumer = c.name
		WHERE c.name = ? AND i.event_id = ?`

	event := order.Events[0]
	var appliedAt, cursor, lostCursor int64
	var canOffer bool
	isApplied, err := store.Found(q.QueryRowContext(ctx, selectInboxRow, Inventory, event.ID), &appliedAt, &cursor, &lostCursor, &canOffer)
	if err != nil {
		return "", err
	}
	if !isApplied {
		return "", nil
	}

	return renderExperiment("duplicate", map[string]any{
		"Order":      order,
		"Event":      event,
		"AppliedAt":  timeFromMicros(appliedAt),
		"Cursor":     cursor,
		"HasButton":  canOffer && mayAct,
		"WasOffered": query.Get("duplicate") == event.ID && lostCursor >= event.Position,
		"WasRefused": cursor >= event.Position,
	})
}

func renderExperiment(name string, data map[string]any) (template.HTML, error) {
	var html strings.Builder
	err := experimentTemplates().ExecuteTemplate(&html, name, data)
	return template.HTML(html.String()), err // The template has escaped the data.
}

var experimentTemplates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(templateFuncs).Parse(`
{{define "fields"}}
  <label class="wide">
    Experiment
    <select name="experiment">
      <option value="">None</option>
      {{range .Experiments}}
        <option value="{{.ID}}"{{if eq .ID $.Chosen}} selected{{end}}>{{.Title}}</option>
      {{end}}
    </select>
  </label>
{{end}}

{{define "duplicate"}}
  {{if .WasOffered}}
    <aside>
      <p><b>A duplicate.</b> The cursor of inventory was moved back before position {{.Event.Position}}, as if it had been lost.</p>
      {{if .WasRefused}}
        <p class="good">Inventory has read the event again, and its inbox has refused it. The cursor is at {{.Cursor}}.</p>
      {{else}}
        <p class="waiting">Waiting for inventory to read the event again. The cursor is at {{.Cursor}}.</p>
      {{end}}
      <p>
        The inbox row for <code>{{.Event.ID}}</code> is from {{clock .AppliedAt}}.
        Reserved for this order: {{range .Order.Reservations}}{{.Qty}} × {{.SKU}}. {{else}}nothing.{{end}}
      </p>
    </aside>
  {{end}}
  {{if .HasButton}}
    <form method="post" action="shop">
      <input type="hidden" name="id" value="{{.Order.OrderID}}">
      <input type="hidden" name="event" value="{{.Event.ID}}">
      <p><button id="duplicate-{{.Event.ID}}" name="do" value="duplicate">Offer {{.Event.Type}} to inventory again</button></p>
    </form>
  {{end}}
{{end}}

{{define "details"}}
  <aside>
    <p><b>{{.Experiment.Title}}.</b> {{.Experiment.Explanation}}</p>
    <p>Attempts of {{.Experiment.Consumer}}: {{len .Attempts}}</p>
    <ol>
      {{range .Attempts}}
        <li>
          {{clock .At}}{{with .Pause}}, {{.}} later{{end}}:
          {{with .Error}}<span class="bad">{{.}}</span>{{else}}<span class="good">applied</span>{{end}}
        </li>
      {{end}}
      {{with .Parked}}{{with .NextAttemptAt}}<li class="waiting">due at {{clock .}}</li>{{end}}{{end}}
    </ol>
    <p>
      Inbox rows for <code>{{.EventID}}</code>: {{.InboxRows}}.
      Reservations: {{len .Order.Reservations}}. Notifications: {{len .Order.Notifications}}.
    </p>
  </aside>
{{end}}`))
})
