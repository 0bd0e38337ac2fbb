package health

import (
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/engine/parked"
)

// Patience is how long an event may wait without any delivery before its target is stalled.
const Patience = 30 * time.Second

// Trouble below these thresholds is not reported.
const (
	slowCallbackAfter    = time.Second      // an Update callback, which blocks all writers
	slowOwnCallbackAfter = 15 * time.Second // one of outlog's own
	outageAfter          = 5 * time.Second  // of the broker, the stream, or a part's database access
	apartAfter           = time.Minute      // a site that is offline
	pinnedAfter          = time.Minute      // a read that pins the write-ahead log,
	pinnedBytes          = 256 << 20        // once the log is this large
	littleRoom           = 256 << 20        // free bytes on a disk that is much larger
	noRoom               = 64 << 10         // free bytes with which the disk counts as full
	manyDeaths           = 3                // in an hour
)

// Evaluate returns the reasons in the order of Sort. An empty list is a healthy log.
func Evaluate(f Facts) []Reason {
	l := reasons{}
	l.database(f)
	writes := len(l) == 0 // otherwise stalled parts only wait for the database
	if err := f.Database.Damaged; err != nil {
		l.notReady("database", Damaged, time.Time{}, "it is damaged: "+human.Printable(err.Error()), AdviceDamaged)
	}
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
		l.add("pruning", Pruning, Problem, f.Pruning.Since, "old events cannot be deleted: "+f.Pruning.Why, "make sure that the archive and the database are writable; no event is lost")
	}
	if f.Unpruned.lasts(f.Now, 0) {
		l.add("pruning", Pruning, Warning, f.Unpruned.Since, "retention cannot delete expired events, because "+human.Printable(f.Unpruned.Why), f.UnprunedAdvice)
	}
	if f.Deaths >= manyDeaths {
		l.add("node", Killed, Warning, time.Time{}, fmt.Sprintf("the process ended %d times in the last hour without a clean stop", f.Deaths), "`outlog history` shows when; check the service's log and "+systemLog)
	}
	markLasting(f.Now, l)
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
	switch running := f.Now.Sub(d.HolderSince); {
	case d.Holder == "":
	case d.OwnHolder && running > slowOwnCallbackAfter:
		l.hang("database", NoWrites, d.HolderSince, fmt.Sprintf("a write has been running for %v, and all others wait for it", running.Round(time.Second)),
			"check the load of this machine's processors and disk; restarting loses nothing that was committed")
	case !d.OwnHolder && running > slowCallbackAfter:
		l.notReady("database", Holding, d.HolderSince, fmt.Sprintf("the Update callback %s has blocked all writers for %v", d.Holder, running.Round(time.Second)),
			"find out what that function waits for; restarting the program ends it, and loses nothing that was committed")
	}
	if r := d.WAL.Oldest; r != nil && d.WAL.Bytes >= pinnedBytes && f.Now.Sub(r.Since) >= pinnedAfter {
		l.notReady("database", WAL, r.Since, fmt.Sprintf("its write-ahead log has %d MiB, pinned by a read that has run for %v: %s",
			d.WAL.Bytes>>20, f.Now.Sub(r.Since).Round(time.Second), human.Printable(r.Query)), "end that read, or restart the program")
	}
}

func (l *reasons) disk(f Facts) {
	const raise = "; or raise max_disk (--max-disk) and restart"
	d, advice := f.Disk, "`outlog prune --help` shows how to remove old events"
	if d.Records > 0 {
		advice = "set `forget`, such as 90d, and restart: pruning does not delete the records of rows and aggregates"
	} else if d.Total > 0 && d.Log < min(littleRoom, d.Total/20) && d.Spent == "" && d.Narrow == "" {
		advice = fmt.Sprintf("free space outside the data directory: outlog's log takes only %d MiB", d.Log>>20+1)
	}
	for i := range *l {
		if r := &(*l)[i]; r.Symptom == Full && d.Log > 0 && d.Log < min(littleRoom, d.Total/20) {
			r.Advice = advice
		}
	}
	switch {
	case d.Spent != "":
		l.notReady("disk", Filling, time.Time{}, "no new events are accepted: "+d.Spent, advice+raise)
	case l.has("disk"):
	case d.Total > 0 && d.Free < noRoom:
		l.notReady("disk", Full, time.Time{}, fmt.Sprintf("%d KiB are free, so the next writes will fail", d.Free>>10), advice)
	case d.Total > 0 && d.Free < min(littleRoom, d.Total/20):
		l.add("disk", Filling, Problem, time.Time{}, fmt.Sprintf("%d MiB are free", d.Free>>20), advice)
	case d.Narrow != "":
		l.add("disk", Filling, Warning, time.Time{}, "new events will soon be refused: "+d.Narrow, advice+raise)
		(*l)[len(*l)-1].Lasting = d.Records > 0
	case d.Records > 0:
		l.add("disk", Filling, Warning, time.Time{}, fmt.Sprintf("the records of rows and aggregates take %d MiB, and grow until max_disk stops the import", d.Records>>20), advice+raise)
		(*l)[len(*l)-1].Lasting = true
	}
}

// risks warns of dangers of the database's location.
func (l *reasons) risks(list []error) {
	for _, err := range list {
		l.add("database", Risky, Warning, time.Time{}, err.Error(), "move the database to a directory of its own on a local disk: `outlog backup` makes a copy that outlog can start from")
	}
}

// stream checks broker, relay and the consumers' source.
func (l *reasons) stream(f Facts, writes bool) {
	relay := "relay"
	if f.Relay.Mirror {
		relay = "mirror"
	}
	if f.Broker != "" {
		l.notReady("broker", Unstreamed, time.Time{}, f.Broker, "local deliveries continue; search the service's log for errors of the NATS server")
	}
	up := !l.has("broker")
	r := f.Relay
	if since := r.Outage.Since; r.Outage.lasts(f.Now, outageAfter) && up && writes {
		advice := "it resumes by itself when the cause ends"
		if r.NeedsPerson {
			advice = "this needs your decision: `outlog reconcile --dry-run` shows how stream and log differ"
		}
		l.notReady(relay, Unstreamed, since, fmt.Sprintf("blocked for %v: %s", f.Now.Sub(since).Round(time.Second), r.Outage.Why), advice)
	}
	if r.isStalled() && up && writes && !l.has(relay) {
		l.hang(relay, Unstreamed, f.Now.Add(-r.Still), r.text("published"), "restart the service; no event is lost by that")
	}
	if r.Risk != "" {
		l.add("stream", Lossy, Problem, time.Time{}, r.Risk, "other readers of the stream may miss events: correct its settings on the server, or delete it so that it is rebuilt from the log")
	}
	if f.Source.lasts(f.Now, outageAfter) && up {
		l.add("stream", SourceDown, Problem, f.Source.Since, "the consumers read the log without it: "+f.Source.Why, "deliveries continue, more slowly; `"+platform.ByShell("ls -lR", "icacls /t")+"` of jetstream/ shows files of another owner")
	}
	l.setAside(relay, "relay", r.Backlog, true)
}

// upstream checks the relay to headquarters. A node keeps working without it, so it is ready.
func (l *reasons) upstream(f Facts) {
	const part = "headquarters"
	u := f.Upstream
	switch since := u.Outage.Since; {
	case u.Gone:
		l.add(part, Apart, Problem, time.Time{}, "this node is no longer a site, and events stay in the log for headquarters",
			"start it with its join or upstream settings again; or stop it, and `outlog targets remove "+parked.Upstream+"` forgets headquarters")
	case u.NeedsPerson && !since.IsZero():
		l.add(part, Apart, Problem, since, u.Outage.Why, "events wait in the log; put the new token into the site's token file, or restart the site with it")
	case u.Outage.lasts(f.Now, apartAfter):
		l.add(part, Apart, Warning, since, fmt.Sprintf("not reached for %v: %s", f.Now.Sub(since).Round(time.Second), u.Outage.Why),
			"events wait in the log, and follow by themselves once the cause ends")
	}
	l.setAside(part, parked.Upstream, u.Backlog, !u.Gone)
}

func (s Stands) isStalled() bool { return s.Still > Patience && s.Waits > Patience }

func (s Stands) text(done string) string {
	return fmt.Sprintf("nothing was %s for %v, and the oldest event has waited for %v", done, s.Still.Round(time.Second), s.Waits.Round(time.Second))
}
