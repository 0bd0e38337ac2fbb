package console

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"unicode/utf8"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/admin/web"
	"outlog/internal/deliver/document"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// event is the page of one event.
type event struct {
	admin.Explanation
	Text       string // the payload, formatted
	Deliveries []delivery
}

// delivery is the event's state at one consumer.
type delivery struct {
	*admin.Fate
	Label      string
	Resendable bool
	Limit      string // the rate that it waits for, in words
}

func (c *console) event(w http.ResponseWriter, r *http.Request) {
	ctx, db, id := r.Context(), c.node.Store(), r.PathValue("id")
	x, err := admin.ExplainEvent(ctx, db, id)
	if errors.Is(err, outbox.ErrNotFound) { // it may be an invalid row, or the application's own id
		web.SeeOther(w, "../find?q="+url.QueryEscape(id))
		return
	}
	page := event{Explanation: x, Text: text(x.Body)}
	for i := 0; err == nil && i < len(x.Consumers); i++ {
		d := delivery{Fate: &x.Consumers[i], Label: stateOf(x.Consumers[i].Outcome)}
		if d.Failing {
			d.Label = admin.StateFailing
		}
		d.Limit = d.WaitsForRate(targetOf(ctx, d.Name).Rate, db.Now())
		d.Resendable, err = admin.Resendable(ctx, db.Reader(), d.Name)
		page.Deliveries = append(page.Deliveries, d)
	}
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, http.StatusOK, "event", x.Type+" "+x.AggregateID+" – outlog", page)
}

// timeline is the history of one delivery, newest first.
type timeline struct{ Latest, Earlier []entry }

type entry struct {
	admin.Attempt
	Repeats bool // the entry above it has the same response
}

// latestEntries is how many entries of a timeline are shown unfolded.
const latestEntries = 3

func timelineOf(history []admin.Attempt) timeline {
	var all []entry
	for i, a := range slices.Backward(history) {
		all = append(all, entry{a, i+1 < len(history) && history[i+1].Error == a.Error})
	}
	n := min(len(all), latestEntries)
	return timeline{all[:n], all[n:]}
}

// notReceived is the state of an event that is not meant for a consumer.
const notReceived = "not subscribed"

// stateOf returns the state of a delivery as the pages call it.
func stateOf(o consumer.Outcome) string {
	switch p := o.Parked; {
	case p == nil:
		return map[string]string{"applied": admin.StateDelivered, "discarded": "given up", "skipped": "skipped", "pending": admin.StateWaiting, "passed_over": notReceived}[o.State]
	case p.State == parked.Dead:
		return admin.StateDead
	case p.Attempts > 0:
		return admin.StateFailing
	}
	return admin.StateWaiting
}

// listed is an event in a list, with its state at each consumer that receives it.
type listed struct {
	document.Event
	States []struct{ Name, State string }
}

func withStates(ctx context.Context, db *store.DB, events []document.Event) ([]listed, error) {
	list := make([]listed, len(events))
	for i, e := range events {
		outcomes, err := consumer.Outcomes(ctx, db.Reader(), e.EventID, e.Position, e.Type)
		if err != nil {
			return nil, err
		}
		list[i].Event = e
		for _, o := range outcomes {
			state := stateOf(o)
			if state == admin.StateWaiting && o.Parked != nil { // failures of an outage count no attempt
				if failing, err := admin.IsFailing(ctx, db.Reader(), o.Name, e.EventID); err != nil {
					return nil, err
				} else if failing {
					state = admin.StateFailing
				}
			}
			if state != notReceived {
				list[i].States = append(list[i].States, struct{ Name, State string }{o.Name, state})
			}
		}
	}
	return list, nil
}

// text formats a payload: JSON indented, text as it is, anything else as base64.
func text(b document.Body) string {
	var indented bytes.Buffer
	if json.Indent(&indented, b.Payload, "", "  ") == nil {
		return indented.String()
	}
	if utf8.Valid(b.PayloadBase64) {
		return string(b.PayloadBase64)
	}
	return "binary data, as base64:\n" + base64.StdEncoding.EncodeToString(b.PayloadBase64)
}
