package cli

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/health"
)

// Thresholds above which a figure becomes a finding.
const (
	lateAfter = time.Minute
	largeWAL  = 256 << 20
	fullSoon  = 7 * 24 * time.Hour
	fullLater = 30 * 24 * time.Hour
)

// reasons returns the running node's health reasons. If no node can be asked, it
// derives them from the database.
func (d *statusDocument) reasons() []health.Reason {
	switch r := d.Running; {
	case r == nil:
		list := health.Judge(storedFacts(d.Status, d.deaths, time.Now()))
		if d.Owner != nil {
			list = append(list, late(d.Status)...)
		}
		return list
	case len(r.Health) == 0: // an older version gives sentences
		var list []health.Reason
		for _, text := range r.HeldUp {
			component, detail, _ := strings.Cut(text, ": ")
			list = append(list, health.Reason{Component: component, Symptom: symptomOf(component), Severity: health.Problem, NotReady: true, Detail: detail, Advice: "look at the service's log"})
		}
		return list
	default:
		return r.Health
	}
}

// storedFacts reads the facts that the database provides without a node.
func storedFacts(s admin.Status, deaths int, now time.Time) health.Facts {
	f := health.Facts{Now: now, Deaths: deaths, Relay: health.RelayFacts{Relay: s.Relay}}
	for _, c := range s.Consumers {
		f.Consumers = append(f.Consumers, health.ConsumerFacts{Consumer: c})
	}
	return f
}

// late reports events that have waited a long time, when the node cannot be asked
// about its progress.
func late(s admin.Status) (list []health.Reason) {
	add := func(component, symptom string, b health.Backlog) {
		if waits := time.Duration(b.LagSeconds * float64(time.Second)); b.LagEvents > 0 && waits > lateAfter {
			list = append(list, health.Reason{Component: component, Symptom: symptom, Severity: health.Problem,
				Detail: fmt.Sprintf("%d events wait, the oldest for %s", b.LagEvents, ageText(waits)), Advice: "`outlog status --watch` shows whether it moves"})
		}
	}
	add("relay", health.Unstreamed, s.Relay.Backlog)
	for _, c := range s.Consumers {
		if !c.Paused {
			add("consumer "+printable(c.Name), health.Still, c.Backlog)
		}
	}
	return list
}

// diagnose turns a status into findings. program is the one that works on the log.
func diagnose(s statusDocument, f admin.Forecast, program string) []health.Reason {
	var list []health.Reason
	add := func(symptom, severity, advice, detail string, args ...any) {
		list = append(list, health.Reason{Component: "node", Symptom: symptom, Severity: severity, Detail: fmt.Sprintf(detail, args...), Advice: advice})
	}
	switch {
	case s.Owner == nil:
		advice := "`outlog serve`"
		if program != "" {
			advice = "start " + printable(program)
		}
		add(health.Stopped, health.Warning, advice, "events up to %d are in the log; they are published and applied once it runs", s.Head)
	case s.Owner.Address == "":
		add(health.Locked, health.Warning, fmt.Sprintf("`ps -p %d` shows the process; a program of your own answers with ops.Serve, see docs/operations.md", s.Owner.PID), "process %d owns the directory, and serves no HTTP", s.Owner.PID)
	case s.Running == nil:
		add(health.Silent, health.Problem, "with a token set OUTLOG_TOKEN; else look at the service's log", "%s", s.RunningError)
	}
	list = append(list, s.reasons()...)
	if s.Running != nil {
		for _, a := range abandoned(s.Consumers) { // `outlog run` has named its own
			if !slices.ContainsFunc(list, func(r health.Reason) bool { return r.Component == a.Component && r.Symptom == a.Symptom }) {
				list = append(list, a)
			}
		}
	}
	return append(list, s.diagnoseDisk(f)...)
}

// abandoned reports consumers that the running program does not have, and that keep events
// from being pruned.
func abandoned(consumers []health.Consumer) (list []health.Reason) {
	for _, c := range consumers {
		if !c.Running && c.LagEvents > 0 {
			list = append(list, health.Reason{Component: "consumer " + printable(c.Name), Symptom: health.Pruning, Severity: health.Warning,
				Detail: fmt.Sprintf("the running program does not have it, and events after position %d are kept for it", c.Position),
				Advice: "`outlog consumers remove " + shellWord(c.Name) + "`, unless a program will have it again"})
		}
	}
	return list
}

// diagnoseDisk reports what the files say, whether a node runs or not.
func (d *statusDocument) diagnoseDisk(f admin.Forecast) (list []health.Reason) {
	add := func(symptom, severity, detail, advice string) {
		list = append(list, health.Reason{Component: "disk", Symptom: symptom, Severity: severity, Detail: detail, Advice: advice})
	}
	if d.Bytes.WAL > largeWAL {
		detail := "the write-ahead log has " + bytesText(d.Bytes.WAL)
		if r := d.WAL.Oldest; r != nil {
			detail += ", kept for a read since " + second(r.Since) + ": " + r.Query
		}
		add(health.WAL, health.Warning, detail, "`fuser "+shellWord(dataDir{d.Dir}.database())+"` shows the programs that have it open")
	}
	room := fmt.Sprintf("%s free; %s", bytesText(d.Bytes.Free), forecastText(f))
	switch {
	case f.Full > 0 && f.Full < fullSoon:
		add(health.Filling, health.Problem, room, "`outlog prune --help` shows how to remove old events")
	case f.Full > 0 && f.Full < fullLater:
		add(health.Filling, health.Warning, room, "run the service with --retention, see docs/operations.md")
	}
	if bad := (dataDir{d.Dir}).stream() + ".bad"; d.Bytes.Quarantine > 0 {
		add(health.Quarantine, health.Warning, bytesText(d.Bytes.Quarantine)+" in "+filepath.Base(bad), "`rm -r "+shellWord(bad)+"` when you have looked")
	}
	return list
}

// symptomOf is the usual symptom of a component, for a reason that does not name
// one.
func symptomOf(component string) string {
	switch component {
	case "database":
		return health.NoWrites
	case "disk":
		return health.Filling
	case "broker", "relay", "mirror", "stream":
		return health.Unstreamed
	case "headquarters":
		return health.Apart
	}
	return health.Still
}
