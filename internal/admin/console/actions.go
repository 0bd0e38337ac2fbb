package console

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/base/web"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/capturestate"
	"outlog/outbox"
	"outlog/store"
)

// action is a change that an operator requests with a form. If the form's field "confirm" is
// empty, the console only shows what the action would do. The buttons of harmless actions set
// that field themselves.
type action struct {
	Do       string // a key of buttonLabels
	Consumer string // the name of a consumer or of a captured table

	// EventID selects one event, and Fingerprint the events with one error. If both are empty, the
	// action applies to all of the consumer's events.
	Event string
	Group string

	// State is dead or failing. If it is empty, the action's default applies.
	State delivery.State

	// To is the destination of a reset: "beginning", "now" or a position. For the action accept, it
	// is the number of deletions that the operator saw.
	To           string
	Head         string // the log's head at the time when a reset was previewed
	Since, Until string // the period of a replay

	// Filters is the query string of the deliveries page, if the action comes from there. An empty
	// Consumer then means all consumers.
	Filters string
	Payload string // the corrected payload
	Reason  string

	// ReturnTo is "overview" or "list". If it is empty, ReturnURL chooses the page.
	Back string

	question
	Ticket string // the key of previewed in console.previews
	Wrong  string // why the action failed; the confirmation page shows it

	shown  *admin.Shown
	filter *delivery.Filter // parsed from Filters
	kind   string           // "target" or "consumer"
}

// buttons maps each action to the label of the button that confirms it.
var buttons = map[string]string{
	"redrive":  "Retry now",
	"correct":  "Retry with this payload",
	"discard":  "Give up",
	"pause":    "Pause",
	"resume":   "Resume",
	"reset":    "Reset",
	"resend":   "Resend",
	"replay":   "Resend a period",
	"test":     "Send test",
	"accept":   "Accept deletions",
	"snapshot": "Send snapshot",
}

// Button returns the label of the action's button.
func (a action) Button() string { return buttons[a.Do] }

// NeedsReason reports whether a reason is required.
func (a action) NeedsReason() bool { return a.Do == "discard" }

// ReturnURL returns the relative URL of the page that the action came from. It ends in ? or &,
// so that the caller can append a parameter.
func (a action) Page() string {
	switch {
	case a.Filters != "":
		filters, _ := url.ParseQuery(a.Filters)
		return "deliveries?" + filters.Encode() + "&"
	case a.Back == "overview" || a.isAboutTable():
		return "?"
	case a.Consumer == parked.InvalidRows:
		return "rows?"
	case a.Event != "" && a.Back != "list":
		return "event/" + url.PathEscape(a.Event) + "?"
	case a.Back == "list":
		return a.kind + "/" + url.PathEscape(a.Consumer) + "?state=" + url.QueryEscape(string(a.State)) + "&"
	}
	return a.kind + "/" + url.PathEscape(a.Consumer) + "?"
}

// flashMessage reports an action's result at the top of the next page.
type result struct {
	Text string
	Mood string
}

func done(format string, args ...any) result {
	return result{Text: fmt.Sprintf(format, args...), Mood: classGood}
}

func warningMessage(text string) result { return result{Text: text, Mood: classWarn} }

// maxFormBytes allows for the largest payload, even if every byte of it is percent-encoded.
const maxForm = 3*outbox.MaxEventBytes + 16<<10

// handleAction runs a confirmed action, and redirects to the page that it came from. For an
// unconfirmed action it shows the confirmation page.
func (c *console) act(w http.ResponseWriter, r *http.Request) {
	if !web.MayAct(r) {
		c.show(w, r, http.StatusForbidden, "failed", "Not allowed", "This token is read-only.")
		return
	}

	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	a := parseAction(r)
	user := cmp.Or(web.CallerName(r), "console")
	ctx := parked.WithActor(r.Context(), user)
	db := c.node.Store()
	if err := a.check(ctx, db); err != nil {
		c.fail(w, r, err)
		return
	}

	var isCached bool
	a.shown, isCached = c.shown.get(a.Ticket)
	if a.Ticket != "" && !isCached {
		a.Wrong = "This confirmation has expired, so nothing changed. Check the numbers and confirm again."
	}
	if r.PostFormValue("confirm") == "" || a.Wrong != "" {
		c.confirm(w, r, a)
		return
	}

	// The action must not stop halfway if the browser loses its connection.
	web.ExtendWriteDeadline(w)
	res, err := a.run(context.WithoutCancel(ctx), db)
	c.log.Info("operator action",
		"action", a.Do, "consumer", a.Consumer, "event", a.Event, "group", a.Group,
		"to", a.To, "since", a.Since, "reason", a.Reason,
		"user", user, "from", r.RemoteAddr, "result", res.Text, "error", err)

	switch {
	case canTryAgain(err):
		a.Wrong = err.Error()
		c.confirm(w, r, a)
	case err != nil:
		c.fail(w, r, err)
	default:
		web.SeeOther(w, "./"+a.Page()+"done="+c.results.put(res, 1))
	}
}

// parseAction reads an action from the request's form.
func parseAction(r *http.Request) action {
	// Browsers send each line break in a form as CRLF.
	field := func(name string) string { return strings.ReplaceAll(r.PostFormValue(name), "\r\n", "\n") }

	return action{
		Do:       field("do"),
		Consumer: field("consumer"),
		Event:    field("event"),
		Group:    field("group"),
		State:    delivery.State(field("state")),
		To:       field("to"),
		Head:     field("head"),
		Since:    field("since"),
		Until:    field("until"),
		Filters:  field("filters"),
		Payload:  field("payload"),
		Reason:   strings.TrimSpace(field("reason")),
		Back:     field("back"),
		Ticket:   field("shown"),
		kind:     kindOf(r.Context()),
	}
}

// canTryAgain reports whether to show an action's error on the confirmation page, where the
// operator can correct the form and submit it again.
func canTryAgain(err error) bool {
	_, isRefused := errors.AsType[*consumer.RefusedError](err)
	return isRefused || isAnyOf(err, admin.ErrNoReason, outbox.ErrInvalidEvent, context.DeadlineExceeded)
}

// validate parses Filters, and returns an error if the action, consumer or table is unknown.
func (a *action) check(ctx context.Context, db *store.DB) error {
	if a.Filters != "" && a.Event == "" {
		fields, err := url.ParseQuery(a.Filters)
		if err != nil {
			return web.BadRequest("filters", "is not a query")
		}
		filter, err := filterIn(fields, db.Now())
		if err != nil {
			return err
		}
		a.filter = &filter
	}

	if a.Button() == "" {
		return web.BadRequest("do", "is not a known action")
	}
	if a.isAboutTable() {
		_, err := capturestate.Find(ctx, private.Reader(db), a.Consumer)
		return err
	}

	// Redrive and discard also work on the relays, the invalid rows, and all consumers at once.
	usesSelector := a.Do == "redrive" || a.Do == "discard"
	isBuiltInQueue := parked.IsRelay(a.Consumer) || a.Consumer == parked.InvalidRows
	isForAllConsumers := a.Consumer == "" && a.filter != nil
	if usesSelector && (isBuiltInQueue || isForAllConsumers) {
		return nil
	}
	return admin.CheckKnown(ctx, private.Reader(db), a.Consumer)
}

// selector selects the deliveries that a redrive or a discard applies to.
func (a action) selector() admin.Selector {
	s := admin.Selector{
		EventID:     a.Event,
		Fingerprint: a.Group,
		Consumer:    a.Consumer,
		States:      admin.Dead | admin.Retrying,
		Shown:       a.shown,
		Filter:      a.filter,
		All:         a.filter != nil && a.Consumer == "",
	}

	// A failing delivery that the operator saw may have died since, and should still be selected.
	anyState := a.filter != nil && a.State == ""
	mayHaveDied := a.Event != "" || (a.State == delivery.Failing && a.shown != nil)
	if anyState || mayHaveDied {
		return s
	}

	switch {
	case a.State == delivery.Failing:
		s.States = admin.Retrying
	case a.State == delivery.Dead || a.Do == "discard":
		s.States = admin.Dead
	}
	return s
}

func (a action) replay(now time.Time) (admin.Replay, error) {
	since, until, err := periodIn(url.Values{"since": {a.Since}, "until": {a.Until}}, now)
	if err != nil {
		return admin.Replay{}, err
	}
	if since.IsZero() {
		return admin.Replay{}, web.BadRequest("since:", "is missing")
	}
	return admin.Replay{Consumer: a.Consumer, Since: since, Until: until, Shown: a.shown}, nil
}

// run carries out the action.
func (a action) run(ctx context.Context, db *store.DB) (result, error) {
	switch a.Do {
	case "redrive":
		n, err := admin.Redrive(ctx, db, a.selector(), a.Reason)
		return a.changed(ctx, db, n, "Retrying %s now.", err)
	case "discard":
		return a.discard(ctx, db)
	case "correct":
		ok, err := admin.Correct(ctx, db, a.Event, a.Consumer, compact(a.Payload), a.Reason)
		return a.changed(ctx, db, oneIf(ok), "Retrying %s with the corrected payload.", err)
	case "resend":
		ok, err := admin.Resend(ctx, db, a.Consumer, a.Event, a.Reason)
		return a.changed(ctx, db, oneIf(ok), "Sending %s again.", err)
	case "replay":
		replay, err := a.replay(db.Now())
		if err != nil {
			return result{}, err
		}
		n, err := replay.Run(ctx, db, a.Reason)
		return a.changed(ctx, db, n, "Sending %s again.", err)
	case "pause":
		changed, err := admin.Pause(ctx, db, a.Consumer, a.Reason)
		if !changed {
			return warningMessage("Nothing changed: " + a.Consumer + " was already paused."), err
		}
		return done("Paused %s.", a.Consumer), err
	case "resume":
		changed, retried, err := admin.Wake(ctx, db, a.Consumer, a.Reason)
		if !changed && retried == 0 {
			return warningMessage("Nothing changed: " + a.Consumer + " was not paused."), err
		}
		return done("Resumed %s.", a.Consumer), err
	case "test":
		return a.sendTest(ctx)
	case "accept", "snapshot":
		return a.runOnTable(ctx, db)
	}
	return a.reset(ctx, db)
}

func (a action) discard(ctx context.Context, db *store.DB) (result, error) {
	d, err := admin.Discard(ctx, db, a.selector(), a.Reason)
	if err != nil {
		return result{}, err
	}
	if len(d.InFlight) > 0 {
		return warningMessage(fmt.Sprintf("Gave up %s. %s", a.things(int64(d.Count)), d.InFlightText())), nil
	}
	return a.changed(ctx, db, d.Count, "Gave up %s.", nil)
}

func oneIf(ok bool) int {
	if ok {
		return 1
	}
	return 0
}

// describeResult returns the message for an action that changed count events and returned err.
// The %s in format stands for a phrase such as "3 events". If nothing changed, the message says
// why.
func (a action) changed(ctx context.Context, db *store.DB, n int, format string, err error) (result, error) {
	switch {
	case err != nil:
		return result{}, err
	case n == 0 && a.Event != "":
		why, err := admin.WhyUnchanged(ctx, db, a.selector())
		return warningMessage("Nothing changed. " + why + "."), err
	case n == 0:
		return warningMessage("Nothing changed: the selected events have been delivered or given up, " +
			"or an attempt is running."), nil
	}

	res := done(format, a.things(int64(n)))
	if a.shown != nil && n < a.shown.Len() {
		missed := a.things(int64(a.shown.Len() - n))
		res = warningMessage(res.Text + " " + missed + " had changed in the meantime, or an attempt was running.")
	}
	return res, nil
}

// formatCount returns n with the noun for what the action changes, such as "3 rows".
func (a action) things(n int64) string {
	if a.Consumer == parked.InvalidRows {
		return human.Count(n, "row", "rows")
	}
	if a.Consumer == "" {
		return human.Count(n, "delivery", "deliveries")
	}
	return human.Count(n, "event", "events")
}

func (a action) sendTest(ctx context.Context) (result, error) {
	s := ServiceOf(ctx)
	if s == nil {
		return result{}, web.BadRequest("do", "is only for a target")
	}

	answer, err := s.SendTest(ctx, a.Consumer)
	if err != nil {
		return result{Text: "The test event failed: " + err.Error(), Mood: classBad}, nil
	}
	return done("The test event was delivered: %s", answer), nil
}

// resetTimeout is how long the console waits for the consumer's program to begin a reset.
const resetWithin = 20 * time.Second

func (a action) reset(ctx context.Context, db *store.DB) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, resetWithin)
	defer cancel()

	head, err := strconv.ParseInt(a.Head, 10, 64)
	if err != nil { // The reset was not previewed.
		head = math.MaxInt64
	}

	p, err := admin.RequestResetAsOf(ctx, db, a.Consumer, consumer.ResetRequest{To: a.To, Reason: a.Reason}, head)
	if err != nil {
		return result{}, err
	}

	r, err := p.Wait(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("nothing changed: no running program has %s, or it is busy: %w", a.Consumer, err)
	}
	return done("%s continues after position %s.", a.Consumer, human.Number(r.To)), err
}

// compactJSON removes the indentation that the form added. It returns other payloads unchanged.
func compact(payload string) []byte {
	var b bytes.Buffer
	if json.Compact(&b, []byte(payload)) != nil {
		return []byte(payload)
	}
	return b.Bytes()
}
