package cli

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/service/locate"
	runner "outlog/internal/service/run"
	"outlog/internal/upkeep/health"
	"outlog/store"
)

// Thresholds above which a figure becomes a finding.
const (
	largeWAL  = 256 << 20
	fullSoon  = 7 * 24 * time.Hour
	fullLater = 30 * 24 * time.Hour
)

// reasons returns the running node's health reasons. If no node can be asked, it
// derives them from the database.
func (d *statusDocument) reasons() []health.Reason {
	switch r := d.Running; {
	case r == nil:
		return health.Sort(append(health.Evaluate(d.storedFacts(time.Now())), d.unconnected...))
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

// storedFacts returns what the database says without a node.
func (d *statusDocument) storedFacts(now time.Time) health.Facts {
	f := health.Facts{Now: now, Deaths: d.deaths, Relay: health.RelayFacts{Relay: d.Relay}, Consumers: d.stored}
	if d.Owner != nil {
		waits := time.Duration(d.Relay.LagSeconds * float64(time.Second))
		f.Relay.Stands = health.Stands{Still: min(waits, now.Sub(d.Owner.StartedAt)), Waits: waits}
	}
	if d.stored == nil {
		for _, c := range d.Consumers {
			f.Consumers = append(f.Consumers, health.ConsumerFacts{Consumer: c})
		}
	}
	return f
}

// storedConsumers reads what health needs to judge the consumers of a node that runs and cannot
// be asked. The database shows which attempts are running, but not what holds others back.
func storedConsumers(ctx context.Context, db *store.DB, consumers []health.Consumer, started time.Time, config *runner.Config) ([]health.ConsumerFacts, error) {
	list := make([]health.ConsumerFacts, len(consumers))
	for i, c := range consumers {
		list[i].Consumer = c
		if c.Running {
			list[i].Live = &consumer.Status{ActiveSince: started, Running: int(c.Executing)}
			list[i].Limit = config.Limit(c.Name)
			if err := list[i].ReadWaits(ctx, db.Reader(), db.Now()); err != nil {
				return nil, err
			}
		}
	}
	return list, nil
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
		if s.Run {
			advice = "start it again with outlog run, or with `" + platform.BySystem("systemctl start outlog", "sudo launchctl kickstart system/outlog", "schtasks /run /tn outlog") + "`"
		} else if program != "" {
			advice = "start " + human.Printable(program)
		}
		add(health.Stopped, health.Warning, advice, "outlog is not running, so nothing is delivered; stored events are safe")
	case s.Owner.Address == "":
		add(health.Locked, health.Warning, fmt.Sprintf(platform.ByShell("`ps -p %d`", "`tasklist /fi \"pid eq %d\"`")+" shows the process; a program of your own answers with ops.Serve, see docs/reference/embedding.md", s.Owner.PID), "process %d owns the directory, and serves no HTTP", s.Owner.PID)
	case s.Running == nil:
		add(health.Silent, health.Problem, "if the service has a token, set OUTLOG_TOKEN; otherwise check its log", "%s", s.RunningError)
	}
	list = append(list, s.reasons()...)
	if s.Running != nil && !s.Run { // `outlog run` reports its removed targets itself
		list = append(list, abandoned(s.Consumers)...)
	}
	return append(list, s.diagnoseDisk(f)...)
}

// abandoned reports consumers that the running program does not have, and that keep events
// from being pruned.
func abandoned(consumers []health.Consumer) (list []health.Reason) {
	for _, c := range consumers {
		if !c.Running && c.LagEvents > 0 {
			list = append(list, health.Reason{Component: health.Component(c.Name), Symptom: health.Pruning, Severity: health.Warning,
				Detail: fmt.Sprintf("the running program does not have it, and events after position %d are kept for it", c.Position),
				Advice: "`outlog targets remove " + human.Word(c.Name) + "`, unless a program will have it again"})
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
		detail := "the write-ahead log has " + human.Size(d.Bytes.WAL)
		if r := d.WAL.Oldest; r != nil {
			detail += ", kept for a read since " + second(r.Since) + ": " + r.Query
		}
		add(health.WAL, health.Warning, detail, health.OpenedBy+" shows the programs that have "+human.Word(locate.Log(d.Dir).Database())+" open")
	}
	room := fmt.Sprintf("%s free; %s", human.Size(d.Bytes.Free), forecastText(f))
	switch {
	case f.Full > 0 && f.Full < fullSoon:
		add(health.Filling, health.Problem, room, "`outlog prune --help` shows how to remove old events")
	case f.Full > 0 && f.Full < fullLater:
		add(health.Filling, health.Warning, room, "set retention and forget; see docs/reference/retention.md")
	}
	if bad := locate.Log(d.Dir).Stream() + ".bad"; d.Bytes.Quarantine > 0 {
		add(health.Quarantine, health.Warning, human.Size(d.Bytes.Quarantine)+" in "+filepath.Base(bad), "`"+platform.ByShell("rm -r ", "cmd /c rmdir /s ")+human.Word(bad)+"` after you have examined it")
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
