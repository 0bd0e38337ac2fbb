package console

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/parked"
	"outlog/internal/web"
	"outlog/outbox"
	"outlog/store"
)

// action is a change that a person requests. The first request shows Means; the second, with
// confirm set, does it.
type action struct {
	Do       string // a key of actions
	Consumer string
	Event    string // redrive, correct, discard: this dead letter
	Group    string // or all with this fingerprint; neither: all of the consumer
	To       string // reset: beginning, now or a position
	Payload  string // correct
	Reason   string
	Means    string
	Wrong    string // why it failed, shown for another try
}

// actions maps each action to the label of its button.
var actions = map[string]string{"redrive": "Try again", "correct": "Try again with this payload", "discard": "Give up", "pause": "Pause", "resume": "Resume", "reset": "Reset"}

// Button returns the label of the action's button.
func (a action) Button() string { return actions[a.Do] }

// NeedsWhy reports whether a reason is required.
func (a action) NeedsWhy() bool { return a.Do == "discard" }

// Back is the page that the action was about.
func (a action) Back() string {
	if a.Event != "" {
		return "event/" + url.PathEscape(a.Event)
	}
	return "consumer/" + url.PathEscape(a.Consumer)
}

// maxForm allows for a payload in which every byte is encoded as three.
const maxForm = 3*outbox.MaxEventBytes + 16<<10

func (c *console) act(w http.ResponseWriter, r *http.Request) {
	if !web.MayAct(r) {
		c.show(w, r, http.StatusForbidden, "failed", "Not allowed", "Your token may read. Log in with the one that may act.")
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	plain := func(name string) string { return strings.ReplaceAll(r.PostFormValue(name), "\r\n", "\n") } // browsers send these
	a := action{Do: plain("do"), Consumer: plain("consumer"), Event: plain("event"), Group: plain("group"), To: plain("to"), Payload: plain("payload"),
		Reason: strings.TrimSpace(plain("reason"))}
	ctx, db := r.Context(), c.node.Store()
	var err error
	if a.Means, err = a.means(ctx, db); err != nil {
		c.fail(w, r, err)
		return
	}
	if r.PostFormValue("confirm") == "" {
		if a.Do == "correct" {
			if a.Payload, err = a.current(ctx, db); err != nil {
				c.fail(w, r, err)
				return
			}
		}
		c.show(w, r, http.StatusOK, "confirm", a.Button()+"? – outlog", a)
		return
	}
	done, err := a.run(ctx, db, web.Caller(r))
	c.log.Info("action of a person", "action", a.Do, "consumer", a.Consumer, "event", a.Event, "group", a.Group, "to", a.To, "reason", a.Reason,
		"who", web.Caller(r), "from", r.RemoteAddr, "result", done, "error", err)
	switch {
	case errors.Is(err, admin.ErrNoReason), errors.Is(err, outbox.ErrInvalidEvent), errors.As(err, new(*consumer.RefusedError)), errors.Is(err, context.DeadlineExceeded):
		a.Wrong = err.Error()
		c.show(w, r, http.StatusUnprocessableEntity, "confirm", a.Button()+"? – outlog", a)
	case err != nil:
		c.fail(w, r, err)
	default:
		web.SeeOther(w, a.Back()+"?done="+url.QueryEscape(done))
	}
}

func (a action) selector() admin.Selector {
	return admin.Selector{EventID: a.Event, Fingerprint: a.Group, Consumer: a.Consumer}
}

// means says in words what the action will do, before it is done.
func (a action) means(ctx context.Context, db *store.DB) (string, error) {
	if !parked.IsRelay(a.Consumer) {
		if err := admin.CheckKnown(ctx, db.Reader(), a.Consumer); err != nil {
			return "", err
		}
	}
	switch a.Do {
	case "redrive", "discard":
		letters, blocked, err := a.dead(ctx, db)
		if err != nil {
			return "", err
		}
		if a.Do == "redrive" {
			return fmt.Sprintf("%s handled again by %s, in order%s.", count(letters, "event is", "events are"), a.Consumer, waiting(blocked, ", then %s for it")), nil
		}
		return fmt.Sprintf("%s never handled by %s.%s Only a reset of the consumer brings back what was given up.",
			count(letters, "event is", "events are"), a.Consumer, waiting(blocked, " After that, %s now go on.")), nil
	case "correct":
		return "Only " + a.Consumer + " gets this payload. The log, the stream and all other consumers keep the event as it was appended.", nil
	case "pause":
		return a.Consumer + " ends what is under way and takes no new events until it is resumed. They wait, and keep the log from being pruned.", nil
	case "resume":
		return a.Consumer + " goes on where it stopped.", nil
	case "reset":
		return a.resetMeans(ctx, db)
	}
	return "", web.Refuse("do", "is none of redrive, correct, discard, pause, resume and reset")
}

func count(n int64, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return number(n) + " " + many
}

// waiting formats the number of waiting events, or returns "" if there are none.
func waiting(n int64, format string) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(format, count(n, "event that waits", "events that wait"))
}

// dead counts the selected dead letters, and the events that wait for them.
func (a action) dead(ctx context.Context, db *store.DB) (letters, blocked int64, err error) {
	err = db.Reader().QueryRowContext(ctx, `
WITH meant AS (SELECT aggregate_type, aggregate_id FROM outlog_parked
	WHERE state = 'dead' AND consumer = ?1 AND (?2 = '' OR event_id = ?2) AND (?3 = '' OR fingerprint = ?3))
SELECT (SELECT count(*) FROM meant),
       (SELECT count(*) FROM outlog_parked b WHERE consumer = ?1 AND state = 'blocked'
           AND EXISTS (SELECT 1 FROM meant m WHERE m.aggregate_type = b.aggregate_type AND m.aggregate_id = b.aggregate_id))`,
		a.Consumer, a.Event, a.Group).Scan(&letters, &blocked)
	return letters, blocked, err
}

// current is the payload that the consumer gets now, for people.
func (a action) current(ctx context.Context, db *store.DB) (string, error) {
	x, err := admin.ExplainEvent(ctx, db, a.Event)
	if err != nil {
		return "", err
	}
	now := x.Body
	for _, c := range x.Consumers {
		for _, h := range c.History {
			if c.Name == a.Consumer && h.Corrected != nil {
				now = *h.Corrected
			}
		}
	}
	return text(now), nil
}

func (a action) resetMeans(ctx context.Context, db *store.DB) (string, error) {
	var at, head, pruned int64
	found, err := store.Found(db.Reader().QueryRowContext(ctx, `SELECT c.position, coalesce((SELECT max(position) FROM outbox), 0), m.pruned_through
		FROM outlog_consumers c, outlog_meta m WHERE c.name = ?`, a.Consumer), &at, &head, &pruned)
	if err == nil && !found {
		err = fmt.Errorf("%w: %s", consumer.ErrUnknown, a.Consumer)
	}
	if err != nil {
		return "", err
	}
	to := pruned
	switch a.To {
	case "beginning":
	case "now":
		to = head
	default:
		if to, err = strconv.ParseInt(a.To, 10, 64); err != nil || to < 0 || to > head {
			return "", web.Refuse("to", fmt.Sprintf("must be beginning, now or a position up to %d", head))
		}
	}
	switch {
	case to > at:
		return fmt.Sprintf("%s leaves out the events at positions %s to %s.", a.Consumer, number(at+1), number(to)), nil
	case to == at:
		return a.Consumer + " is there already: nothing changes.", nil
	}
	return fmt.Sprintf("%s undoes what it did with the events after position %s, up to %s, and handles them again. It refuses if it cannot undo that.", a.Consumer, number(to), number(at)), nil
}

// resetWithin is how long a page waits for the program that has the consumer to begin a
// reset.
const resetWithin = 20 * time.Second

// run carries out the action and describes the result.
func (a action) run(ctx context.Context, db *store.DB, who string) (string, error) {
	reason := a.Reason
	if who != "" {
		reason = strings.TrimSuffix(who+": "+reason, ": ")
	}
	switch a.Do {
	case "redrive":
		n, err := admin.Redrive(ctx, db, a.selector(), reason)
		return count(int64(n), "event gets", "events get") + " another chance", err
	case "correct":
		done, err := admin.Correct(ctx, db, a.Event, a.Consumer, compact(a.Payload), reason)
		if !done {
			return "The event is not a dead letter any more, so nothing changed", err
		}
		return a.Consumer + " gets the event with the corrected payload", err
	case "discard":
		if a.Reason == "" {
			return "", admin.ErrNoReason
		}
		n, err := admin.Discard(ctx, db, a.selector(), reason)
		return count(int64(n), "event was", "events were") + " given up", err
	case "pause":
		_, err := admin.Pause(ctx, db, a.Consumer, reason)
		return a.Consumer + " is paused", err
	case "resume":
		_, err := admin.Resume(ctx, db, a.Consumer, reason)
		return a.Consumer + " goes on", err
	}
	ctx, cancel := context.WithTimeout(ctx, resetWithin)
	defer cancel()
	done, err := admin.Reset(ctx, db, a.Consumer, consumer.ResetRequest{To: a.To, Reason: reason})
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("nothing was changed: no running program has %s, or it is busy: %w", a.Consumer, err)
	}
	return fmt.Sprintf("%s goes on after position %s", a.Consumer, number(done.To)), err
}

// compact undoes the layout that the form gave to JSON.
func compact(payload string) []byte {
	var b bytes.Buffer
	if json.Compact(&b, []byte(payload)) != nil {
		return []byte(payload)
	}
	return b.Bytes()
}
