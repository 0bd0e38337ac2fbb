package released

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/stretchr/testify/require"
)

// Config is the outlog.yaml of the installation "run".
const Config = `database: app.db
http: 127.0.0.1:0
deliver:
  crm:   { webhook: "env:CRM", types: "Order*", timeout: 1h }
  erp:   { webhook: "env:ERP", types: Invoiced, attempts: 1 }
  audit: { webhook: "env:AUDIT", types: Audited }
  jobs:  { pull: true, types: Job }
  mail:  { command: [sh, -c, '{ printf "%s %s " "$EVENT_ID" "$EVENT_TYPE"; cat; echo; } >> mail.log'], types: Mailed, concurrency: 1 }
`

// Left is what the application and its receivers knew when the released version stopped.
type Left struct {
	Head    int64             // the last position in the log
	Secrets map[string]string // by target
	Receipt string            // of the lease that a worker still holds
}

// Sending returns the installation with the environment in which Config's webhooks go to r.
func (in Installation) Sending(r *Receiver) Installation {
	in.Env = append([]string{"CRM=" + r.URL + "/crm", "ERP=" + r.URL + "/erp", "AUDIT=" + r.URL + "/audit"}, in.Env...)
	return in
}

// Emit commits one row for each name. The name "dead-2" stands for the second event of the
// aggregate "dead". A row's key and time depend only on its name, so its event id does too.
func (in Installation) Emit(eventType string, names ...string) {
	for _, name := range names {
		in.EmitWithKey(eventType, name, fmt.Sprintf("%032x", name))
	}
}

// EmitWithKey commits a row with the given event_id.
func (in Installation) EmitWithKey(eventType, name string, key any) {
	aggregate, _, _ := strings.Cut(name, "-")
	in.Exec("app.db", `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at)
		VALUES ('order', ?, ?, json_object('name', ?), ?, '2026-12-01 03:10:47')`, aggregate, eventType, name, key)
}

// Post posts a CloudEvent whose id is its name.
func (s *Service) Post(name string) Response {
	return s.Request("POST /events", "application/cloudevents+json", fmt.Sprintf(
		`{"specversion":"1.0","id":%q,"source":"order","subject":"posted","type":"OrderPosted","data":{"name":%[1]q}}`, name))
}

// Pull leases one event of the target jobs, and records its arrival.
func (s *Service) Pull(r *Receiver, lease string) (receipt string, resp Response) {
	resp = s.Request("POST /pull/jobs?max=1&wait=2m&lease="+lease, "", "")
	var body struct{ Events []map[string]json.RawMessage }
	require.NoError(s.t, json.Unmarshal(resp.Body, &body), "%s", resp.Body)
	require.Len(s.t, body.Events, 1, "%s", resp.Body)
	require.NoError(s.t, json.Unmarshal(body.Events[0]["receipt"], &receipt))
	delete(body.Events[0], "receipt")
	document, err := json.Marshal(body.Events[0])
	require.NoError(s.t, err)
	r.add(Arrival{Target: "jobs", Document: document})
	return receipt, resp
}

// Settle sends ack, nack or extend for a receipt, and requires that it is accepted.
func (s *Service) Settle(verb, receipt string) Response {
	resp := s.Request("POST /pull/jobs/"+verb, "application/json", fmt.Sprintf(`{"receipts":[%q]}`, receipt))
	require.Equal(s.t, 200, resp.Status, "%s: %s", verb, resp.Body)
	return resp
}

// Mailed returns a function that reports whether the command of the target mail has
// written the named event.
func (in Installation) Mailed(name string) func() bool {
	return func() bool {
		text, _ := os.ReadFile(filepath.Join(in.Dir, "mail.log")) // missing before the first event
		return strings.Contains(string(text), name) && strings.HasSuffix(string(text), "\n")
	}
}

// Resume starts outlog on the installation "run" with all receivers repaired, and does what an
// operator would do until nothing is unfinished. Finally it commits one more row for each
// aggregate. Events arrive in order per aggregate, so once that row has arrived, every
// repeated delivery has too.
//
// It returns all deliveries, and lines that describe the responses and the output on the way.
func Resume(in Installation, left Left) (arrivals []Arrival, surface []string) {
	t, r := in.T, NewReceiver(in.T, nil)
	in = in.Sending(r)
	note := func(name string, resp Response) { surface = append(surface, describe(name, resp)...) }
	surface = stoppedOutput(in)
	s := in.Start("run")

	note("POST /events, repeated", s.Post("posted-1"))
	note("POST /events", s.Post("posted-2"))
	note("POST /events, invalid", s.Request("POST /events", "application/cloudevents+json", `{`))
	in.Emit("OrderPlaced", "removed-3", "hex-2", "ulid-2", "uuid-2", "text-2", "null-2", "retrying-3", "sending-3", "unread-2")
	in.Emit("Invoiced", "invoice-2")
	in.Emit("Mailed", "mail-2")
	in.Until("crm has caught up", r.Has("crm", "posted-2", "removed-3", "hex-2", "ulid-2", "uuid-2", "text-2", "null-2", "retrying-3", "sending-3", "unread-2"))
	in.Until("erp has caught up", r.Has("erp", "invoice-2"))
	in.Until("mail has caught up", in.Mailed("mail-2"))

	// The lease of abandoned-1 has expired. That of leased-1 has not, so only its worker can end it.
	in.Emit("Job", "acked-2")
	for range 2 {
		receipt, resp := s.Pull(r, "1h")
		note("POST /pull/jobs", resp)
		note("POST /pull/jobs/ack", s.Settle("ack", receipt))
	}
	note("POST /pull/jobs/extend", s.Settle("extend?lease=1h", left.Receipt))
	s.Settle("ack", left.Receipt)
	receipt, _ := s.Pull(r, "1h")
	s.Settle("ack", receipt)
	note("POST /pull/jobs/ack, unknown receipt", s.Request("POST /pull/jobs/ack", "application/json", `{"receipts":["none"]}`))
	note("POST /pull/jobs/nack, no receipt", s.Request("POST /pull/jobs/nack", "application/json", `{}`))
	note("POST /pull/none", s.Request("POST /pull/none", "", ""))
	surface = append(surface, metrics(string(s.Request("GET /metrics", "", "").Body))...)

	for _, a := range r.Arrivals() {
		require.NotContains(t, []string{"dead-1", "dead-2", "paused-1", "invalid-1", "invalid-2"}, a.Name(), "delivered before the operator acted")
	}
	in.Do("dead redrive --all")
	in.Do("consumers resume audit")
	in.Emit("Invoiced", "dead-3")
	in.Emit("Audited", "paused-2")
	in.Until("the dead event is delivered", r.Has("erp", "dead-3"))
	in.Until("the paused target has caught up", r.Has("audit", "paused-2"))
	in.Exec("app.db", `UPDATE outbox SET payload = '{"name":"invalid-1"}' WHERE NOT json_valid(payload)`)
	in.Do("intake redrive --all")
	in.Emit("OrderPlaced", "invalid-3")
	in.Until("the corrected row is delivered", r.Has("crm", "invalid-3"))
	for target, secret := range left.Secrets {
		require.Equal(t, secret, in.Do("secret "+target))
	}
	note("GET /healthz", s.Request("GET /healthz", "", ""))
	s.Stop()
	in.Do("verify")
	return append(r.Arrivals(), in.mails()...), unique(surface)
}

// mails reads what the command of the target mail got, and checks its environment.
func (in Installation) mails() (arrivals []Arrival) {
	text, err := os.ReadFile(filepath.Join(in.Dir, "mail.log"))
	require.NoError(in.T, err)
	for line := range strings.Lines(string(text)) {
		if fields := strings.SplitN(strings.TrimSpace(line), " ", 3); len(fields) == 3 {
			require.Contains(in.T, fields[2], `"event_id":"`+fields[0]+`"`, "EVENT_ID")
			require.Equal(in.T, "Mailed", fields[1], "EVENT_TYPE")
			arrivals = append(arrivals, Arrival{Target: "mail", Document: json.RawMessage(fields[2])})
		}
	}
	return arrivals
}

// stoppedOutput lists the exit statuses and JSON keys of commands on the stopped installation.
func stoppedOutput(in Installation) (lines []string) {
	for _, line := range []string{
		"status --json", "events --json --payload", "consumers list --json", "dead list --json", "dead list --group --json",
		"intake list --json", "explain order/dead --json", "history --json", "secret crm --json", "init app.db --for django",
	} {
		lines = append(lines, printed(in.Try, "run: "+line, strings.Fields(line))...)
	}
	return lines
}

// Record is what ./write stores next to an installation.
type Record struct {
	Left
	Documents map[string]json.RawMessage // by the event's name, as the version delivered them when it resumed
	Requests  [][]byte                   `json:",omitempty"` // that the site sent meanwhile
}
