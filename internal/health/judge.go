package health

import (
	"fmt"
	"time"

	"outlog/internal/parked"
)

// Patience is how long a part that has something to do may stand still before that
// is a reason.
const Patience = 30 * time.Second

// Shorter troubles are no reason.
const (
	heldAfter     = time.Second     // an Update callback, for which all writers wait
	outageAfter   = 5 * time.Second // broker, stream, or database of a part
	progressAfter = Patience        // a part that has something to do and does not move
	apartAfter    = time.Minute     // a site without a line
	pinnedAfter   = time.Minute     // a read that keeps the write-ahead log,
	pinnedBytes   = 256 << 20       // once it is that large
	littleRoom    = 256 << 20       // free bytes on a disk that is much larger
	manyDeaths    = 3               // in an hour
)

// Judge returns the reasons in the order of Sort. An empty list is a healthy log.
func Judge(f Facts) []Reason {
	l := reasons{}
	l.database(f)
	writes := len(l) == 0 // otherwise stalled parts only wait for the database
	l.disk(f)
	l.stream(f, writes)
	if f.Upstream.Token > 0 {
		l.upstream(f)
	}
	l.risks(f.Database.Risks)
	for _, c := range f.Consumers {
		l.consumer(f.Now, c, writes)
	}
	if f.Pruning.lasts(f.Now, 0) {
		l.add("pruning", Pruning, Problem, f.Pruning.Since, "no event is removed: "+f.Pruning.Why, "see that the archive and the database can be written; nothing is lost")
	}
	if f.Deaths >= manyDeaths {
		l.add("node", Killed, Warning, time.Time{}, fmt.Sprintf("the process ended %d times in the last hour without an orderly stop", f.Deaths), "`outlog history` shows when; look at the service's log and at the kernel's")
	}
	return Sort(l)
}

func (l *reasons) database(f Facts) {
	d := f.Database
	for _, trouble := range []struct {
		what string
		err  error
	}{{"writes fail", d.Unwritable}, {"it cannot be read", d.Unreadable}} {
		if trouble.err == nil || len(*l) > 0 {
			continue
		}
		symptom, advice := OfError(trouble.err)
		component := "database"
		switch symptom {
		case Full:
			component = "disk"
		case "":
			symptom, advice = NoWrites, AdviceDisk
		}
		l.notReady(component, symptom, d.Since, trouble.what+": "+trouble.err.Error(), advice)
	}
	if held := f.Now.Sub(d.HeldSince); d.Holder != "" && held > heldAfter {
		l.notReady("database", Holding, d.HeldSince, fmt.Sprintf("the Update callback %s holds up all writers for %v", d.Holder, held.Round(time.Second)),
			"find out what that function waits for; a restart of the program ends it, and loses nothing that was committed")
	}
	if r := d.WAL.Oldest; r != nil && d.WAL.Bytes >= pinnedBytes && f.Now.Sub(r.Since) >= pinnedAfter {
		l.notReady("database", WAL, r.Since, fmt.Sprintf("its write-ahead log has %d MiB, kept by a read that has run for %v: %s",
			d.WAL.Bytes>>20, f.Now.Sub(r.Since).Round(time.Second), Printable(r.Query)), "end that read; a restart of the program does")
	}
}

func (l *reasons) disk(f Facts) {
	const advice = "`outlog prune --help` shows how to remove old events"
	switch d := f.Disk; {
	case d.Spent != "":
		l.notReady("disk", Filling, time.Time{}, "appends are refused: "+d.Spent, advice+"; or raise --max-disk")
	case l.has("disk"):
	case d.Total > 0 && d.Free < min(littleRoom, d.Total/20):
		l.add("disk", Filling, Problem, time.Time{}, fmt.Sprintf("%d MiB are free", d.Free>>20), advice)
	case d.Narrow != "":
		l.add("disk", Filling, Warning, time.Time{}, "appends will be refused soon: "+d.Narrow, advice+"; or raise --max-disk")
	}
}

// risks warns of dangers of the database's location.
func (l *reasons) risks(list []error) {
	for _, err := range list {
		l.add("database", Risky, Warning, time.Time{}, err.Error(), "move the database to a directory of its own on a local disk: `outlog backup` makes a copy to go on with")
	}
}

// stream checks broker, relay and the consumers' source.
func (l *reasons) stream(f Facts, writes bool) {
	relay := "relay"
	if f.Relay.Mirror {
		relay = "mirror"
	}
	if f.Broker != "" {
		l.notReady("broker", Unstreamed, time.Time{}, f.Broker, "consumers go on from the log; look for the NATS server in the service's log")
	}
	up := !l.has("broker")
	r := f.Relay
	if since := r.Outage.Since; r.Outage.lasts(f.Now, outageAfter) && up && writes {
		advice := "it goes on by itself when the cause ends"
		if r.NeedsPerson {
			advice = "a person has to decide: `outlog reconcile --dry-run` shows how stream and log differ"
		}
		l.notReady(relay, Unstreamed, since, fmt.Sprintf("held up for %v: %s", f.Now.Sub(since).Round(time.Second), r.Outage.Why), advice)
	}
	if r.stand() && up && writes && !l.has(relay) {
		l.notReady(relay, Unstreamed, f.Now.Add(-r.Still), r.text("published"), "restart the service: nothing is lost by it")
	}
	if r.Risk != "" {
		l.add("stream", Lossy, Problem, time.Time{}, r.Risk, "other readers of the stream may miss events: correct its settings on the server, or delete it, and it is built again from the log")
	}
	if f.Source.lasts(f.Now, outageAfter) && up {
		l.add("stream", SourceDown, Problem, f.Source.Since, "the consumers read the log without it: "+f.Source.Why, "events go on, more slowly; `ls -lR` of jetstream/ shows files of another owner")
	}
	l.setAside(relay, "relay", r.Backlog, f.Now, false)
}

// upstream checks the relay to headquarters. A node goes on without it, so it is ready.
func (l *reasons) upstream(f Facts) {
	const part = "headquarters"
	u := f.Upstream
	switch since := u.Outage.Since; {
	case u.Gone:
		l.add(part, Apart, Problem, time.Time{}, "this node is no longer a site, and events stay in the log for headquarters",
			"start it with --site and --upstream again; or stop it, and `outlog consumers remove "+parked.Upstream+"` forgets headquarters")
	case u.Outage.lasts(f.Now, apartAfter):
		l.add(part, Apart, Warning, since, fmt.Sprintf("not reached for %v: %s", f.Now.Sub(since).Round(time.Second), u.Outage.Why),
			"events wait in the log, and follow by themselves once the cause ends")
	}
	l.setAside(part, parked.Upstream, u.Backlog, f.Now, false)
}

func (s Stands) stand() bool { return s.Still > progressAfter && s.Waits > progressAfter }

func (s Stands) text(done string) string {
	return fmt.Sprintf("nothing was %s for %v, and the oldest event waits for %v", done, s.Still.Round(time.Second), s.Waits.Round(time.Second))
}

func (l *reasons) consumer(now time.Time, c ConsumerFacts, writes bool) {
	part, name := "consumer "+Printable(c.Name), Word(c.Name)
	if s := c.Live; s != nil {
		switch {
		case s.Overdue:
			l.notReady(part, Hanging, now.Add(-s.HandlingFor), fmt.Sprintf("its handler has been processing %s for %v", Printable(s.Handling), s.HandlingFor.Round(time.Second)),
				"a restart of the program is safe; if it hangs at the same event again, see docs/troubleshooting.md")
		case !writes: // it waits for the database, like all others
		case Spell{Since: s.TroubleSince}.lasts(now, outageAfter):
			l.notReady(part, Busy, s.TroubleSince, fmt.Sprintf("held up by the database for %v: %s", now.Sub(s.TroubleSince).Round(time.Second), s.LastError), "it goes on by itself when the database does")
		case !s.PausedSince.IsZero():
			l.notReady(part, Still, s.PausedSince, fmt.Sprintf("pauses by itself for %v: %s", now.Sub(s.PausedSince).Round(time.Second), s.PausedReason), "fix the cause of the failures; it then resumes by itself")
		case c.stand() && !c.Paused && s.NoRoom:
			l.notReady(part, NoWorker, now.Add(-c.Still), "no worker asks for events: "+c.text("applied"), "start a worker, or find out what the workers wait for; the events stay in the log")
		case c.stand() && !c.Paused:
			l.notReady(part, Still, now.Add(-c.Still), c.text("applied"), "restart the service: nothing is lost by it")
		}
	}
	if c.Paused {
		detail := "paused by a person"
		if c.PausedReason != "" {
			detail += ": " + Printable(c.PausedReason)
		}
		var since time.Time
		if c.PausedSince != nil {
			since = *c.PausedSince
		}
		l.add(part, Still, Warning, since, detail, "`outlog consumers resume "+name+"`")
	}
	l.setAside(part, c.Name, c.Backlog, now, c.Live != nil && !c.Paused && c.Still > progressAfter)
}

// setAside reports a part's retried and dead events. Those that wait for their time, or are at
// work for the first time, are no trouble.
func (l *reasons) setAside(part, name string, b Backlog, now time.Time, stands bool) {
	if f := b.Retried; f != nil {
		aggregate := Printable(f.AggregateType + "/" + f.AggregateID)
		advice := "`outlog explain " + Word(f.EventID) + "` shows the error and the next attempt"
		if stands && now.Sub(f.Since) > progressAfter && !l.has(part) {
			l.notReady(part, Retried, f.Since, fmt.Sprintf("aggregate %s is parked: %s", aggregate, Printable(f.Error)), advice)
		} else {
			l.add(part, Retried, Warning, f.Since, fmt.Sprintf("an event of %s is tried again: %s", aggregate, Printable(f.Error)), advice)
		}
	}
	if f := b.Oldest; b.Dead > 0 && f != nil {
		l.add(part, Dead, Problem, f.Since, fmt.Sprintf("%s, the first of %s: %s", Count(b.Dead, "event is dead", "events are dead"),
			Printable(f.AggregateType+"/"+f.AggregateID), Printable(f.Error)),
			fmt.Sprintf("`outlog explain %s` shows why; then `outlog dead redrive --consumer %s` or `outlog dead discard --help`", Word(f.EventID), Word(name)))
	}
}
