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
	blockingReasons := append(f.failure(), f.holder()...)
	r.Add(blockingReasons...)
	r.Add(f.pinnedWALReasons()...)
	r.Add(ofDamage(f.Database.Damaged)...)
	r.Add(f.room()...)

	for _, risk := range f.Database.Risks {
		const advice = "move the database to a directory of its own on a local disk: " +
			"`outlog backup` makes a copy that outlog can start from"
		r.Add(LogAtRisk.Of(DatabaseStage, risk.Error(), advice))
	}
	return len(blockingReasons) > 0
}

// pinnedWALReasons describes a long read that makes the write-ahead log grow, if there is one.
func (f *Facts) pinnedWALReasons() []Reason {
	wal := f.Database.WAL
	read := wal.Oldest
	isPinned := read != nil && wal.Bytes >= pinnedBytes && f.Now.Sub(read.Since) >= pinnedAfter
	if !isPinned {
		return nil
	}

	detail := fmt.Sprintf("its write-ahead log has %s, pinned by a read that has run for %s: %s",
		human.Size(wal.Bytes), human.Duration(f.Now.Sub(read.Since)), human.Printable(read.Query))
	return []Reason{WALPinned.OfSince(DatabaseStage, read.Since, detail, "end that read, or restart the program")}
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

	detail := what + ": " + err.Error()
	if kind != DiskFull {
		return []Reason{kind.OfSince(DatabaseStage, f.Database.Since, detail, advice)}
	}

	cause, remedy := f.whyFull()
	return []Reason{kind.OfSince(DiskStage, f.Database.Since, detail+cause, cmp.Or(remedy, advice))}
}

// slowCallbackReasons describes an Update callback that has blocked the other writers for too long,
// if there is one.
func (f *Facts) holder() []Reason {
	d := f.Database
	if d.Holder == "" {
		return nil
	}

	duration := f.Now.Sub(d.HolderSince)
	switch {
	case d.OwnHolder && duration > slowOwnCallbackAfter:
		detail := fmt.Sprintf("a write has been running for %s, and all others wait for it", human.Duration(duration))
		advice := "check the load of this machine's processors and disk; restarting loses nothing that was committed"
		return []Reason{WriteHangs.OfSince(DatabaseStage, d.HolderSince, detail, advice)}
	case !d.OwnHolder && duration > slowCallbackAfter:
		detail := fmt.Sprintf("the Update callback %s has blocked all writers for %s",
			d.Holder, human.Duration(duration))
		advice := "find out what that function waits for; " +
			"restarting the program ends it, and loses nothing that was committed"
		return []Reason{CallbackHolds.OfSince(DatabaseStage, d.HolderSince, detail, advice)}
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
		detail := "no new events are accepted: " + d.Spent + cause
		return []Reason{BudgetSpent.Of(DiskStage, detail, advice+raise)}
	case d.Total > 0 && d.Free < noRoom:
		detail := human.Size(d.Free) + " are free, so the next writes will fail" + cause
		return []Reason{DiskFull.Of(DiskStage, detail, advice)}
	case d.Total > 0 && d.Free < d.little():
		detail := human.Size(d.Free) + " are free" + cause
		return []Reason{DiskFills.Of(DiskStage, detail, advice)}
	case d.Narrow != "":
		detail := "new events will soon be refused: " + d.Narrow + cause
		return []Reason{BudgetNarrow.Of(DiskStage, detail, advice+raise)}
	case d.Records > 0:
		detail := fmt.Sprintf("the records of rows and aggregates take %s, and grow until max_disk stops the import",
			human.Size(d.Records))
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
	threshold := d.little()
	withinMaxDisk := d.IsLimit || (d.Spent == "" && d.Narrow == "")
	isWALLarge := f.Database.WAL.Pending > max(d.Log, threshold, unusualWALBytes)
	isStreamLarge := d.Stream > max(d.Log, threshold)
	isLogSmall := d.Log > 0 && d.Log < threshold

	switch {
	case d.Records > 0:
		advice = "set `forget`, such as 90d, and restart: pruning does not delete the records of rows and aggregates"
	case isWALLarge:
		cause = "; the write-ahead log takes " + human.Size(f.Database.WAL.Bytes)
		advice = "end any long read of the database; " +
			"with external_checkpoint, make sure that the other tool makes checkpoints"
	case d.IsLimit && isStreamLarge:
		cause = "; the NATS stream takes " + human.Size(d.Stream)
		advice = "set a max_disk that fits the disk, and restart: the stream then gets a quarter of it"
	case withinMaxDisk && isLogSmall:
		advice = "free space outside the data directory: outlog's log takes only " + human.Size(d.Log)
	case f.Unpruned.Why != "":
		cause = "; old events cannot be deleted, because " + human.Printable(f.Unpruned.Why)
		advice = f.UnprunedAdvice
		if store.IsFull(f.Database.Unwritable) {
			// Fixing the target is not enough: it cannot catch up while its results cannot be stored.
			advice = "free space outside the data directory; or restart outlog once the receivers work, " +
				"which frees its reserve so that deliveries can continue"
		}
	}
	return cause, advice
}

func (f *Facts) reportPruning(r *Report) {
	if f.PruningUntried {
		r.Untried(PruningStage)
	}

	if outage := f.Pruning; !outage.Since.IsZero() {
		detail := "old events cannot be deleted: " + outage.Why
		advice := "make sure that the archive and the database are writable; no event is lost"
		r.Add(PruningFails.OfSince(PruningStage, outage.Since, detail, advice))
	}

	if blocker := f.Unpruned; !blocker.Since.IsZero() {
		detail := "retention cannot delete expired events, because " + human.Printable(blocker.Why)
		r.Add(PruningHeld.OfSince(PruningStage, blocker.Since, detail, f.UnprunedAdvice))
	}
}

func (f *Facts) reportProcess(r *Report, s rules.State) {
	if f.runError != nil {
		detail := "the node has stopped: " + human.Printable(f.runError.Error())
		r.Add(RunFailed.Of(ProcessStage, detail, "correct the cause, and restart the program"))
	}

	crashAdvice := "`outlog history` shows when; " +
		"check the service's log, which has an application's exit status, and " + systemLog
	if s.Crashing() && !f.Stopped {
		crashes := s.ShortLives - 1 // The count includes this process.
		detail := fmt.Sprintf("the process was killed %d times in a row, each time within a minute of its start, "+
			"or it ended because its application failed", crashes)
		r.Add(Crashing.Of(ProcessStage, detail, crashAdvice))
	}
	if f.Deaths >= manyDeaths {
		detail := fmt.Sprintf("the process ended %d times in the last hour without a clean stop", f.Deaths)
		r.Add(OftenKilled.Of(ProcessStage, detail, crashAdvice))
	}

	if f.slow {
		detail := "its health check did not end in time, so the other reasons are those of an earlier check"
		r.Add(ChecksSlow.Of(ProcessStage, detail, "check the load of this machine's processors, memory and disk"))
	}
}
