package orders

import (
	"context"
	"database/sql"
	"errors"
	"html/template"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/consumer"
	"outlog/store"
)

// This file has the page's experiments, which make a handler fail on purpose. The page stores its choice
// in a header of the order's event, and all that it shows afterwards is read from outlog's tables.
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
		Title:    "A repeated delivery",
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
		Title:    "A passing failure",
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

func (extras) orderDetails(ctx context.Context, q store.Querier, order View) (template.HTML, error) {
	const selectChoice = `SELECT iif(json_valid(headers), headers ->> ?, NULL) FROM outbox WHERE position = ?`
	if len(order.Events) == 0 {
		return "", nil
	}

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
