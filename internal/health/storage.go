package health

import (
	"cmp"
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/health/rules"
	"outlog/store"
)

// Problems below these thresholds are not reported.
const (
	// An Update callback blocks all other writers. outlog's own callbacks get more time.
	slowCallbackAfter    = time.Second
	slowOwnCallbackAfter = 15 * time.Second

	// A read that pins the write-ahead log is reported once it has run for pinnedWALAfter, and the
	// write-ahead log has grown to pinnedWALBytes.
	pinnedWALAfter = time.Minute
	pinnedWALBytes = 256 << 20

	frequentCrashesPerHour = 3

	// pruningFailureAfter covers two rounds, because a single error stays until the next round.
	pruningFailureAfter = 2 * time.Minute
)

// reportStorage adds the problems of the database and its disk. It returns true if they block all
// other stages.
func (f *Facts) reportStorage(report *Report) (writesFail bool) {
	blockingReasons := append(f.databaseErrorReasons(), f.slowCallbackReasons()...)
	report.Add(blockingReasons...)
	report.Add(f.pinnedWALReasons()...)
	report.Add(damageReasons(f.Database.Damage)...)
	report.Add(f.diskSpaceReasons()...)

	for _, risk := range f.Database.Risks {
		const advice = "move the database to a directory of its own on a local disk: " +
			"`outlog backup` makes a copy that outlog can start from"
		report.Add(LogAtRisk.Reason(DatabaseStage, risk.Error(), advice))
	}
	return len(blockingReasons) > 0
}

// pinnedWALReasons describes a long read that makes the write-ahead log grow, if there is one.
func (f *Facts) pinnedWALReasons() []Reason {
	wal := f.Database.WAL
	read := wal.Oldest
	isPinned := read != nil && wal.Bytes >= pinnedWALBytes && f.Now.Sub(read.Since) >= pinnedWALAfter
	if !isPinned {
		return nil
	}

	detail := fmt.Sprintf("its write-ahead log has %s, pinned by a read that has run for %s: %s",
		human.Size(wal.Bytes), human.Duration(f.Now.Sub(read.Since)), human.Printable(read.Query))
	return []Reason{WALPinned.ReasonSince(DatabaseStage, read.Since, detail, "end that read, or restart the program")}
}

// databaseErrorReasons describes the error with which writes or reads fail, if there is one.
func (f *Facts) databaseErrorReasons() []Reason {
	problem, err := "writes fail", f.Database.WriteError
	if err == nil {
		problem, err = "it cannot be read", f.Database.ReadError
	}
	if err == nil {
		return nil
	}

	kind, advice := ClassifyError(err)
	if kind == nil {
		kind, advice = WritesFail, AdviceDisk
	}

	detail := problem + ": " + err.Error()
	if kind != DiskFull {
		return []Reason{kind.ReasonSince(DatabaseStage, f.Database.FailingSince, detail, advice)}
	}

	cause, specificAdvice := f.explainLowSpace()
	return []Reason{kind.ReasonSince(DiskStage, f.Database.FailingSince, detail+cause, cmp.Or(specificAdvice, advice))}
}

// slowCallbackReasons describes an Update callback that has blocked the other writers for too long,
// if there is one.
func (f *Facts) slowCallbackReasons() []Reason {
	db := f.Database
	if db.WriterHolder == "" {
		return nil
	}

	duration := f.Now.Sub(db.HolderSince)
	switch {
	case db.HolderIsOwn && duration > slowOwnCallbackAfter:
		detail := fmt.Sprintf("a write has been running for %s, and all others wait for it", human.Duration(duration))
		advice := "check the load of this machine's processors and disk; restarting loses nothing that was committed"
		return []Reason{WriteHangs.ReasonSince(DatabaseStage, db.HolderSince, detail, advice)}
	case !db.HolderIsOwn && duration > slowCallbackAfter:
		detail := fmt.Sprintf("the Update callback %s has blocked all writers for %s",
			db.WriterHolder, human.Duration(duration))
		advice := "find out what that function waits for; " +
			"restarting the program ends it, and loses nothing that was committed"
		return []Reason{CallbackHoldsWriter.ReasonSince(DatabaseStage, db.HolderSince, detail, advice)}
	}
	return nil
}

// diskSpaceReasons describes a disk or a disk budget that is full, or soon will be.
func (f *Facts) diskSpaceReasons() []Reason {
	disk := f.Disk
	orRaiseLimit := "; or raise max_disk (in Go, MaxDisk) and restart"
	if disk.LimitedByFreeSpace {
		orRaiseLimit = "; or enlarge the disk"
	}

	cause, advice := f.explainLowSpace()
	advice = cmp.Or(advice, "`outlog prune --help` shows how to remove old events")
	if disk.LimitedByFreeSpace && len(disk.UpgradeCopies) > 0 {
		advice = "move or delete the copy from before an upgrade, " + human.Printable(disk.UpgradeCopies[0]) + "; or " + advice
	}

	switch {
	case disk.Total > 0 && disk.Free < platform.FullBelow:
		detail := human.Size(disk.Free) + " are free, so the next writes will fail" + cause
		return []Reason{DiskFull.Reason(DiskStage, detail, advice)}
	case disk.BudgetExhausted != "":
		detail := "no new events are accepted: " + disk.BudgetExhausted + cause
		return []Reason{BudgetExhausted.Reason(DiskStage, detail, advice+orRaiseLimit)}
	case disk.Total > 0 && disk.Free < disk.lowSpaceThreshold(f.Database.WAL.Bytes):
		detail := human.Size(disk.Free) + " are free"
		if disk.LeavesHeadroom {
			needed := platform.Space{Total: disk.Total}.Headroom() + f.Database.WAL.Bytes
			detail += ", and imports need at least " + human.Size(needed)
		}
		return []Reason{DiskSpaceLow.Reason(DiskStage, detail+cause, advice)}
	case disk.BudgetLow != "":
		detail := "new events will soon be refused: " + disk.BudgetLow + cause
		return []Reason{BudgetLow.Reason(DiskStage, detail, advice+orRaiseLimit)}
	case disk.RecordBytes > 0:
		detail := fmt.Sprintf("the records of rows and aggregates take %s, and grow until new events are refused",
			human.Size(disk.RecordBytes))
		return []Reason{BudgetLow.Reason(DiskStage, detail, advice+orRaiseLimit)}
	}
	return nil
}

// lowSpaceThreshold returns the free space below which the disk counts as filling.
func (d Disk) lowSpaceThreshold(walBytes int64) int64 {
	return platform.Space{Total: d.Total}.LowBelow(d.LeavesHeadroom, walBytes)
}

// unusualWALBytes is four times what the write-ahead log holds between two regular checkpoints.
const unusualWALBytes = 16 << 20

// explainLowSpace finds the root cause of a lack of space. cause is a clause to append to a
// reason's detail, and may be empty. advice is empty too if pruning is all that is needed.
func (f *Facts) explainLowSpace() (cause, advice string) {
	disk := f.Disk
	threshold := platform.Space{Total: disk.Total}.LowBelow(false, 0) // A smaller file is not the cause.
	isWithinMaxDisk := disk.LimitedByFreeSpace || (disk.BudgetExhausted == "" && disk.BudgetLow == "")
	isWALLarge := f.Database.WAL.Pending > max(disk.LogBytes, threshold, unusualWALBytes)
	isStreamLarge := disk.StreamBytes > max(disk.LogBytes, threshold)
	isLogSmall := disk.LogBytes > 0 && disk.LogBytes < threshold

	switch {
	case disk.FilledBySubscriptions && !isWithinMaxDisk:
		advice = "pruning does not delete these records; if a source is no longer needed, " +
			"take it out of Subscribe and run `outlog subscriptions remove NAME`"
	case disk.RecordBytes > 0: // set only if those records use much of max_disk
		advice = "set `forget` (in Go, Forget), such as 90d, and restart: " +
			"pruning does not delete the records of rows and aggregates"
	case isWALLarge:
		cause = "; the write-ahead log takes " + human.Size(f.Database.WAL.Bytes)
		advice = "end any long read of the database; " +
			"with external_checkpoint (in Go, ExternalCheckpoint), make sure that the other tool makes checkpoints"
	case isWithinMaxDisk && disk.ReplicaBytes > max(disk.LogBytes, threshold):
		cause = "; the replica's local copies take " + human.Size(disk.ReplicaBytes)
		advice = "check the link to the replica, or free other space: do not delete these copies, which leave once they are uploaded"
	case disk.LimitedByFreeSpace && isStreamLarge:
		cause = "; the NATS stream takes " + human.Size(disk.StreamBytes)
		advice = "set a max_disk (in Go, MaxDisk) that fits the disk, and restart: the stream then gets a quarter of it"
	case isWithinMaxDisk && isLogSmall:
		advice = "free space outside the data directory: outlog's log takes only " + human.Size(disk.LogBytes+max(f.Database.WAL.Pending, 0))
	case f.PruningBlocker.Cause != "":
		cause = "; old events cannot be deleted, because " + human.Printable(f.PruningBlocker.Cause)
		advice = f.PruningBlockerAdvice
		if store.IsFull(f.Database.WriteError) {
			// Fixing the target is not enough: it cannot catch up while its results cannot be
			// stored.
			advice = "free space outside the data directory; or restart outlog once the receivers work, " +
				"which frees its reserve so that deliveries can continue"
		}
	}
	return cause, advice
}

// reportPruning reports pruning that fails, or that cannot delete expired events because they are
// still needed.
func (f *Facts) reportPruning(report *Report) {
	if f.PruningNotRunYet {
		report.MarkUnchecked(PruningStage)
	}

	if outage := f.PruningOutage; !outage.Since.IsZero() {
		detail := "old events cannot be deleted: " + outage.Cause
		advice := "make sure that the database and any archive are writable; no event is lost"
		report.Add(PruningFails.ReasonSince(PruningStage, outage.Since, detail, advice))
	}

	if blocker := f.PruningBlocker; !blocker.Since.IsZero() {
		detail := "retention cannot delete expired events, because " + human.Printable(blocker.Cause)
		report.Add(PruningBlocked.ReasonSince(PruningStage, blocker.Since, detail, f.PruningBlockerAdvice))
	}
}

// reportProcess reports the problems of the process itself: a fatal error, repeated crashes, and a
// health check that has timed out.
func (f *Facts) reportProcess(report *Report, state rules.State) {
	if f.runError != nil {
		detail := "the node has stopped: " + human.Printable(f.runError.Error())
		report.Add(RunFailed.Reason(ProcessStage, detail, "correct the cause, and restart the program"))
	}

	crashAdvice := "`outlog history` shows when; " +
		"check the service's log, which has an application's exit status, and " + systemLogTool
	if state.IsCrashLooping() && !f.Stopped {
		crashes := state.ShortRuns - 1 // The count includes this process.
		detail := fmt.Sprintf("the process was killed %d times in a row, each time within a minute of its start, "+
			"or it ended because its application failed", crashes)
		report.Add(CrashLoop.Reason(ProcessStage, detail, crashAdvice))
	}
	if f.Crashes >= frequentCrashesPerHour {
		detail := fmt.Sprintf("the process ended %d times in the last hour without a clean stop", f.Crashes)
		report.Add(OftenKilled.Reason(ProcessStage, detail, crashAdvice))
	}

	if f.timedOut {
		detail := "its health check did not end in time, so the other reasons are those of an earlier check"
		advice := "check the load of this machine's processors, memory and disk"
		report.Add(ChecksSlow.Reason(ProcessStage, detail, advice))
	}
}
