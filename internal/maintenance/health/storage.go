package health

import (
	"cmp"
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/maintenance/health/rules"
	"outlog/store"
)

// Problems below these thresholds are not reported.
const (
	// An Update callback blocks all other writers. outlog's own callbacks get more time.
	slowCallbackAfter    = time.Second
	slowOwnCallbackAfter = 15 * time.Second

	// A read that pins the write-ahead log is reported once it has run for pinnedWALAfter, and the
	// write-ahead log has grown to pinnedWALBytes.
	pinnedAfter = time.Minute
	pinnedBytes = 256 << 20

	// With less free space than this, the disk is filling up or full. See also Disk.lowSpaceThreshold.
	littleRoom = 256 << 20
	noRoom     = 64 << 10

	manyDeaths = 3

	// pruningFailureAfter covers two rounds, because a single error stays until the next round.
	pruningRounds = 2 * time.Minute
)

// reportStorage adds the problems of the database and its disk. It returns true if they block all
// other stages.
func (f *Facts) reportStorage(r *Report) (writesFail bool) {
	d := f.Database
	stopping := append(f.failure(), f.holder()...)
	r.Add(stopping...)
	if read := d.WAL.Oldest; read != nil && d.WAL.Bytes >= pinnedBytes && f.Now.Sub(read.Since) >= pinnedAfter {
		detail := fmt.Sprintf("its write-ahead log has %s, pinned by a read that has run for %s: %s",
			human.Size(d.WAL.Bytes), human.Duration(f.Now.Sub(read.Since)), human.Printable(read.Query))
		r.Add(WALPinned.OfSince(DatabaseStage, read.Since, detail, "end that read, or restart the program"))
	}
	r.Add(ofDamage(d.Damaged)...)
	r.Add(f.room()...)
	for _, risk := range d.Risks {
		r.Add(LogAtRisk.Of(DatabaseStage, risk.Error(), "move the database to a directory of its own on a local disk: `outlog backup` makes a copy that outlog can start from"))
	}
	return len(stopping) > 0
}

// databaseErrorReasons describes the error with which writes or reads fail, if there is one.
func (f *Facts) failure() []Reason {
	what, err := "writes fail", f.Database.Unwritable
	if err == nil {
		what, err = "it cannot be read", f.Database.Unreadable
	}
	if err == nil {
		return nil
	}

	kind, advice := OfError(err)
	if kind == nil {
		kind, advice = WritesFail, AdviceDisk
	}

	if kind != DiskFull {
		return []Reason{kind.OfSince(DatabaseStage, f.Database.Since, what+": "+err.Error(), advice)}
	}

	cause, remedy := f.whyFull()
	return []Reason{kind.OfSince(DiskStage, f.Database.Since, what+": "+err.Error()+cause, cmp.Or(remedy, advice))}
}

// slowCallbackReasons describes an Update callback that has blocked the other writers for too long,
// if there is one.
func (f *Facts) holder() []Reason {
	d := f.Database
	switch running := f.Now.Sub(d.HolderSince); {
	case d.Holder != "" && d.OwnHolder && running > slowOwnCallbackAfter:
		detail := fmt.Sprintf("a write has been running for %s, and all others wait for it", human.Duration(running))
		return []Reason{WriteHangs.OfSince(DatabaseStage, d.HolderSince, detail, "check the load of this machine's processors and disk; restarting loses nothing that was committed")}
	case d.Holder != "" && !d.OwnHolder && running > slowCallbackAfter:
		detail := fmt.Sprintf("the Update callback %s has blocked all writers for %s", d.Holder, human.Duration(running))
		return []Reason{CallbackHolds.OfSince(DatabaseStage, d.HolderSince, detail, "find out what that function waits for; restarting the program ends it, and loses nothing that was committed")}
	}
	return nil
}

// diskSpaceReasons describes a disk or a disk budget that is full, or soon will be.
func (f *Facts) room() []Reason {
	d := f.Disk
	raise := "; or raise max_disk (--max-disk) and restart"
	if d.IsLimit {
		raise = "; or enlarge the disk"
	}

	cause, advice := f.whyFull()
	advice = cmp.Or(advice, "`outlog prune --help` shows how to remove old events")

	switch {
	case d.Spent != "":
		return []Reason{BudgetSpent.Of(DiskStage, "no new events are accepted: "+d.Spent+cause, advice+raise)}
	case d.Total > 0 && d.Free < noRoom:
		return []Reason{DiskFull.Of(DiskStage, human.Size(d.Free)+" are free, so the next writes will fail"+cause, advice)}
	case d.Total > 0 && d.Free < d.little():
		return []Reason{DiskFills.Of(DiskStage, human.Size(d.Free)+" are free"+cause, advice)}
	case d.Narrow != "":
		return []Reason{BudgetNarrow.Of(DiskStage, "new events will soon be refused: "+d.Narrow+cause, advice+raise)}
	case d.Records > 0:
		detail := fmt.Sprintf("the records of rows and aggregates take %s, and grow until max_disk stops the import", human.Size(d.Records))
		return []Reason{BudgetNarrow.Of(DiskStage, detail, advice+raise)}
	}
	return nil
}

// lowSpaceThreshold returns lowFreeSpaceBytes, or 5 % of the disk if that is less.
func (d Disk) little() int64 { return min(littleRoom, d.Total/20) }

// unusualWALBytes is four times what the write-ahead log holds between two regular checkpoints.
const unusualWALBytes = 16 << 20

// explainLowSpace finds the root cause of a lack of space. cause is a clause to append to a reason's
// detail, and may be empty. advice is empty too if pruning is all that is needed.
func (f *Facts) whyFull() (cause, advice string) {
	d := f.Disk
	withinMaxDisk := d.IsLimit || (d.Spent == "" && d.Narrow == "")

	switch {
	case d.Records > 0:
		return "", "set `forget`, such as 90d, and restart: pruning does not delete the records of rows and aggregates"
	case f.Database.WAL.Pending > max(d.Log, d.little(), unusualWALBytes):
		return "; the write-ahead log takes " + human.Size(f.Database.WAL.Bytes),
			"end any long read of the database; with external_checkpoint, make sure that the other tool makes checkpoints"
	case d.IsLimit && d.Stream > max(d.Log, d.little()):
		return "; the NATS stream takes " + human.Size(d.Stream), "set a max_disk that fits the disk, and restart: the stream then gets a quarter of it"
	case withinMaxDisk && d.Log > 0 && d.Log < d.little():
		return "", "free space outside the data directory: outlog's log takes only " + human.Size(d.Log)
	case f.Unpruned.Why != "" && store.IsFull(f.Database.Unwritable):
		// No target can catch up while its results cannot be stored, so the target is not the remedy.
		return "; old events cannot be deleted, because " + human.Printable(f.Unpruned.Why),
			"free space outside the data directory; or restart outlog once the receivers work, which frees its reserve so that deliveries can continue"
	case f.Unpruned.Why != "":
		return "; old events cannot be deleted, because " + human.Printable(f.Unpruned.Why), f.UnprunedAdvice
	}
	return "", ""
}

func (f *Facts) reportPruning(r *Report) {
	if f.PruningUntried {
		r.Untried(PruningStage)
	}
	if p := f.Pruning; !p.Since.IsZero() {
		r.Add(PruningFails.OfSince(PruningStage, p.Since, "old events cannot be deleted: "+p.Why, "make sure that the archive and the database are writable; no event is lost"))
	}
	if p := f.Unpruned; !p.Since.IsZero() {
		r.Add(PruningHeld.OfSince(PruningStage, p.Since, "retention cannot delete expired events, because "+human.Printable(p.Why), f.UnprunedAdvice))
	}
}

func (f *Facts) reportProcess(r *Report, s rules.State) {
	advice := "`outlog history` shows when; check the service's log, which has an application's exit status, and " + systemLog
	if f.runError != nil {
		r.Add(RunFailed.Of(ProcessStage, "the node has stopped: "+human.Printable(f.runError.Error()), "correct the cause, and restart the program"))
	}
	if s.Crashing() && !f.Stopped {
		r.Add(Crashing.Of(ProcessStage, fmt.Sprintf("the process was killed %d times in a row, each time within a minute of its start, or it ended because its application failed", s.ShortLives-1), advice))
	}
	if f.Deaths >= manyDeaths {
		r.Add(OftenKilled.Of(ProcessStage, fmt.Sprintf("the process ended %d times in the last hour without a clean stop", f.Deaths), advice))
	}
	if f.slow {
		r.Add(ChecksSlow.Of(ProcessStage, "its health check did not end in time, so the other reasons are those of an earlier check",
			"check the load of this machine's processors, memory and disk"))
	}
}
