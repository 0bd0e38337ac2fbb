package run

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/internal/run/appfile"
	"outlog/internal/run/check"
	"outlog/internal/run/claims"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/node"
)

const (
	// noticeLifetime is how long a notice of a source is shown as a health warning.
	noticeLifetime = time.Hour

	// Delivered rows that cannot be deleted cause a warning once there are blockedRemovalMinRows of
	// them, and the deletion has failed for blockedRemovalMinAge.
	blockedRemovalMinRows = 100
	blockedRemovalMinAge  = 10 * time.Second
)

// reportSources adds the state of the import from each application file to a health report.
func (r *Runner) reportSources(ctx context.Context, report *health.Report) error {
	if len(r.intakes)+len(r.captures) == 0 && r.tenants == nil {
		return nil
	}

	config := r.currentConfig()
	db := r.node.Store()
	heldByFile, err := intakestate.CountHeld(ctx, db)
	if err != nil {
		return err
	}
	progress, err := intake.ReadProgress(ctx, db)
	if err != nil {
		return err
	}

	for _, in := range r.allIntakes() {
		source := sourceHealth{Status: in.Status(), stepStartedAt: in.StepStartedAt()}
		source.isClaimed = source.SharedReason != "" && r.isClaimedByOther(source.Source)
		if source.stepStartedAt != nil { // An import that waits for the replica does not hang.
			source.stepStartedAt = new(db.Gate.ExcludeHold(*source.stepStartedAt))
		}
		// If the application has yet to create the table, count the wait before a restart too.
		source.Since = r.includeEarlierWait(source.Expected, source.Since)
		source.stage = config.sourceStage(source.Source)
		source.heldRows = heldByFile[source.Source]
		source.progress = progress[source.Source]

		report.SetFacts(source.stage, source.facts())
		if source.State == intake.Starting && !source.isHung() {
			report.MarkUnchecked(source.stage)
		}

		reasons := slices.Concat(
			source.notImportingReasons(),
			source.invalidRowReasons(),
			source.noticeReasons(),
			source.keptRowReasons(),
		)
		report.Add(config.redactReasons(reasons)...)
		delete(heldByFile, source.Source)
	}

	report.Add(r.lockoutReasons(config)...)

	// The remaining held rows belong to files that no longer have an intake.
	for path, held := range heldByFile {
		report.Add(health.RowsUnlisted.ReasonSince(config.sourceStage(path), held.Since,
			"it has rows that were never imported, but is gone or no longer listed under database",
			"put it back, or list it again and restart, so that its rows can be corrected and delivered; "+
				"`outlog intake list` shows them"))
	}
	return nil
}

// lockoutReasons reports the files that this process can lock the application out of.
func (r *Runner) lockoutReasons(config *Config) []node.Reason {
	var tenantFiles []string
	if r.tenants != nil {
		for _, in := range r.tenants.Intakes() {
			tenantFiles = append(tenantFiles, in.Status().Source)
		}
	}
	return check.OwnLockouts(config.Config, tenantFiles)
}

// sourceStage returns the name under which an application's file appears in health reports.
func (c *Config) sourceStage(path string) string {
	return health.Stage(health.SourceStage, c.Redact(path))
}

// sourceHealth is the input of the health check for the import from one file.
type sourceHealth struct {
	intake.Status
	stage         string
	stepStartedAt *time.Time // nil unless a step of the import is running
	heldRows      intakestate.HeldCount
	progress      intake.Progress
	isClaimed     bool // by another data directory
}

// facts returns the source's counts for the health rules. An invalid row that is being retried
// still counts as dead, because the retry takes only a moment.
func (s sourceHealth) facts() rules.Facts {
	return rules.Facts{
		Successes: s.progress.Imported,
		Stuck:     min(s.progress.HeldSinceImport, s.Held),
		Dead:      s.heldRows.Dead + s.heldRows.Retrying,
	}
}

// isHung reports whether one step of the import has been running for a minute or more.
func (s sourceHealth) isHung() bool {
	return s.stepStartedAt != nil && time.Since(*s.stepStartedAt) >= time.Minute
}

// notImportingReasons reports why nothing is imported from the source. It returns nil if the import
// works.
func (s sourceHealth) notImportingReasons() []node.Reason {
	isTenant := s.Tenant != ""
	isMissing := s.State == intake.Waiting
	isFailing := s.State == intake.Failing
	wasNeverReadable := isFailing && !s.LogUnavailable && !s.WasRead
	awaitsMigrations := s.Expected && time.Since(s.Since) < migrationGracePeriod
	// A missing table existed earlier if this run has read it. So did an optional table, because
	// outlog waits for such a table only if it has read it before.
	hasDisappeared := isMissing && (s.HasBegun || s.Optional)

	// These values describe a file that cannot be read. Each case overrides what differs.
	kind := health.FileUnreadable
	detail := s.Reason
	advice := "rows wait in the table until the cause is fixed; a change of the configuration requires a restart"

	switch {
	case isTenant && isMissing:
		kind = health.TenantNotReady
		advice = "put the file or the table back; outlog continues as soon as it is there"
	case isTenant && wasNeverReadable:
		kind = health.TenantNotReady
		advice = "if the file is not just being copied, repair it or move it out of the pattern"
	case awaitsMigrations:
		kind = health.FileExpected
		advice = awaitingMigrationsAdvice
	case hasDisappeared:
		advice = "put the file or the table back, or correct database in the configuration; " +
			"outlog continues as soon as it is there"
		if s.Optional {
			advice += ". " + settings.OnlyCaptureAdvice + " and restart"
		}
	case isMissing:
		detail = "waiting for the application: " + s.Reason
		advice = "start the application or run its migrations; " +
			"or correct database and table in the configuration, and restart"
		if time.Since(s.Since) < rules.StallTimeout {
			kind = health.FileAwaited
		}
	case s.LogUnavailable:
		kind = health.RowsNotStored
	case !isFailing && s.isHung():
		detail = "one step of the import has been running for " + human.Duration(time.Since(*s.stepStartedAt))
		advice = "check the disk that the file is on; restarting loses nothing"
		return []node.Reason{health.ImportHangs.ReasonSince(s.stage, *s.stepStartedAt, detail, advice)}
	case !isFailing:
		return nil
	}
	return []node.Reason{kind.ReasonSince(s.stage, s.Since, detail, advice)}
}

// invalidRowReasons reports the rows of an outbox table that cannot become events, and the later
// rows that they block. It adds a second reason if none of the recent rows was imported.
func (s sourceHealth) invalidRowReasons() []node.Reason {
	facts := s.facts()
	invalidRows := facts.Dead
	if invalidRows == 0 {
		return nil
	}

	advice := "`outlog intake list` shows the reasons; correct the rows in the table, then `outlog retry ID`"
	if invalidRows > 1 {
		advice += ", or `outlog retry --target " + parked.InvalidRows + "` for all"
	}
	detail := human.Count(invalidRows, "row cannot become an event", "rows cannot become events")
	if blockedRows := s.Held - invalidRows; blockedRows > 0 {
		detail += ", and " + human.Count(blockedRows,
			"later row of the same aggregate waits", "later rows of the same aggregates wait")
	}

	reasons := []node.Reason{health.RowsInvalid.ReasonSince(s.stage, s.heldRows.Since, detail, advice)}
	if facts.Has(rules.AllFailing) {
		reasons = append(reasons, health.RowsAllInvalid.Reason(s.stage,
			"none of its last "+human.Number(facts.Stuck)+" rows has become an event; "+detail, advice))
	}
	return reasons
}

// noticeTexts maps each kind of intake notice to its kind of health reason and its advice.
var noticeTexts = map[intake.NoticeKind]struct {
	kind   *health.Kind
	advice string
}{
	intake.NoticeNewDataDir: {
		health.DirectoryFresh,
		"receivers must skip each event_id that they know; " +
			"if they now refuse the signature, give them the secret that `outlog secret NAME` prints",
	},
	intake.NoticeReread: {
		health.TableReread,
		"check that this was intended; rows that were imported before are skipped, and all others are delivered; " +
			"if you have reset a development database, `outlog clear` resets the log too",
	},
	intake.NoticeReusedKey: {
		health.RowWarning,
		"give each row an event_id of its own, or leave the column to its default",
	},
	intake.NoticeDuplicate: {
		health.RowWarning,
		"if it was meant as another event, insert it with an event_id of its own",
	},
	intake.NoticeLateRow: {
		health.RowWarning,
		"leave the column id to SQLite, and do not change a row after its commit",
	},
	intake.NoticeUnparsedValue: {
		health.RowWarning,
		"correct what the application writes",
	},
}

// noticeReasons reports the unusual things that the import has noticed in the last hour, such as a
// duplicate event id. It also warns while events that an earlier version of outlog imported are
// undelivered, because their rows may be gone.
func (s sourceHealth) noticeReasons() (reasons []node.Reason) {
	for _, n := range s.Notices {
		if text := noticeTexts[n.Kind]; time.Since(n.At) < noticeLifetime {
			reasons = mergeReason(reasons, text.kind.ReasonSince(s.stage, n.At, n.Text, text.advice))
		}
	}

	if s.HasLegacyBacklog && !slices.ContainsFunc(reasons, health.DirectoryFresh.Is) {
		reasons = append(reasons, health.DirectoryFresh.Reason(s.stage,
			"events from before the upgrade are not delivered yet, and the earlier version may have deleted their rows",
			"do not delete or restore the data directory until they are delivered or discarded"))
	}
	return reasons
}

// keptRowReasons reports why delivered rows stay in a table although the settings do not keep them.
func (s sourceHealth) keptRowReasons() []node.Reason {
	// By default, outlog deletes nothing from a table that other programs seem to use. That needs
	// no note if the only sign is the user's own setting `table` or `columns`.
	isSharedTable := s.SharedReason != "" && s.SharedReason != appfile.SharedBySettings
	if isSharedTable {
		detail := "delivered rows are not deleted, because " + human.Printable(s.SharedReason)
		advice := "if no other program needs the rows, set `remove_rows: true` and restart; " +
			"`remove_rows: false` keeps them without this note"
		if s.isClaimed {
			advice = claims.OtherDirAdvice
		}
		return []node.Reason{health.RowsKept.Reason(s.stage, detail, advice)}
	}

	blocked := s.BlockedRemoval
	if blocked == nil {
		return nil
	}

	var detail, advice string
	switch {
	case blocked.LocksNotShared:
		detail = "delivered rows cannot be deleted: " + blocked.Reason
		advice = "run outlog on the same side of a virtual machine as the application; " +
			"otherwise stop the application before you run `outlog trim`, or set `remove_rows: false`"
	case isRemovalStalled(blocked):
		detail = fmt.Sprintf("at least %d delivered rows cannot be deleted: %s", blocked.Rows, blocked.Reason)
		advice = trimAdvice + "; `remove_rows: false` keeps them without this note"
	default:
		return nil
	}
	return []node.Reason{health.RowsKept.ReasonSince(s.stage, blocked.Since, detail, advice)}
}

// isRemovalStalled reports whether the deletion of delivered rows has failed for long enough, and
// for enough rows, to matter.
func isRemovalStalled(blocked *intake.BlockedRemoval) bool {
	return blocked.Rows >= blockedRemovalMinRows && time.Since(blocked.Since) >= blockedRemovalMinAge
}

const trimAdvice = "`outlog trim` deletes them " +
	"(first stop an application that runs in a virtual machine or does not use SQLite's default locks)"
