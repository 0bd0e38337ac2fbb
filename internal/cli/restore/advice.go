package restore

import (
	"context"
	"database/sql"
	"slices"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/human"
	"outlog/internal/base/laststart"
	"outlog/internal/base/platform"
	"outlog/internal/base/relayrow"
	"outlog/internal/base/sqlcode"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/replica"
)

const (
	numbersAdvice = "Numbers that your application gave out after the copy was made, such as order ids, will be given out again. " +
		"Raise them if others have seen them."
	keepLocalAdvice = "If the log has a replica that is not empty, it refuses to start. " +
		"To begin a new replica from this copy, run `outlog restore ADDRESS --keep-local`."
)

// hadReplica reports whether this place is known to have a replica, or the copy's original to have had one.
func (r *restorer) hadReplica() bool {
	isConfigured := r.opts.Config != nil && r.opts.Config.ReplicaURL != ""
	return isConfigured || platform.Exists(replica.StateFolder(r.place.database)) || r.source.HasTable(backups.LitestreamTable)
}

// printCautions says why the user may prefer another copy.
func (r *restorer) printCautions() {
	if later, found := r.source.laterSibling(); found {
		r.printf("\nAnother backup has LATER events, up to position %d at %s: %s",
			later.Head, formatTime(later.LastEventAt), human.Printable(later.Path))
	}
	if earlier, file, found := r.source.siblingWithFormerFile(); found {
		r.printf("\n%s was REPLACED or turned back before this backup, which may lack its data. The last backup from before that is %s",
			human.Printable(file.Path), human.Printable(earlier.Path))
	}
	if m := r.source.manifest; m != nil && m.MayBeTorn() {
		r.printf("\nAn earlier version has made this backup. If the application wrote meanwhile, its files may have HALF of some " +
			"transactions, so check their data.")
	}
	if m := r.source.manifest; m != nil && len(m.MissingTenants) > 0 {
		r.printf("\nThis backup LACKS these tenants, whose files were missing: %s. An earlier one may have them.",
			human.Printable(strings.Join(m.MissingTenants, ", ")))
	}
	if r.source.folder != "" && r.hadReplica() {
		r.printf("\nThis log had a replica, which may be NEWER; see docs/reference/recovery.md.")
	}
	r.printf("")
}

// adviceForLog returns what remains to do after the restore of a log. It reads the staged copy.
func (r *restorer) adviceForLog(ctx context.Context, hasRestoredApp bool) (advice []string, err error) {
	s := r.source
	hasOnlyLog := !s.isReplica() && (s.manifest == nil || len(s.manifest.Apps) == 0)
	if s.IsRunLog && hasOnlyLog && len(r.listedFiles()) > 0 {
		advice = append(advice, "The copy has only the log. If the application's file is lost too, run `outlog restore` with a copy of that.")
	}
	if s.IsRunLog && s.folder == "" && !s.HasTable("outlog_secrets") && !r.hasSecrets() {
		advice = append(advice, "The copy has no generated signing secrets. For a webhook without `secrets`, "+
			"outlog generates a new one, which its receiver needs: `outlog secret NAME`.")
	}
	if !s.IsRunLog && !r.hasStartRecord() {
		advice = append(advice, "The copy has no record of the program's options. If it sets Archive, start it before "+
			"any `outlog prune`, which would otherwise delete events without archiving them.")
	}

	if !s.isReplica() && r.hadReplica() {
		advice = append(advice, keepLocalAdvice)
	}

	db, err := backups.OpenToRead(stagedPath(r.place.database))
	if err != nil {
		return nil, err
	}
	defer db.Close()

	fromLog, err := r.adviceFromTables(ctx, db)
	if err != nil && !s.isLastResort() {
		return nil, err
	}
	advice = append(advice, fromLog...)

	if hasRestoredApp || !s.IsRunLog {
		advice = append(advice, numbersAdvice)
	}
	return advice, nil
}

// hasStartRecord reports whether the restored log will have the record of a last start.
func (r *restorer) hasStartRecord() bool {
	path := laststart.Path(r.place.database)
	return platform.Exists(path) || slices.ContainsFunc(r.plan.Swaps, func(s swap) bool { return s.Path == path })
}

func (r *restorer) hasSecrets() bool {
	isSmallFile := func(s swap) bool { return !s.IsDatabase }
	secrets, _ := webhook.SecretFiles(r.place.dataDir)
	return len(secrets) > 0 || slices.ContainsFunc(r.plan.Swaps, isSmallFile)
}

// adviceFromTables returns the steps that follow from what the log has stored.
func (r *restorer) adviceFromTables(ctx context.Context, db *sql.DB) (advice []string, err error) {
	_, hasSubscribed, err := relayrow.ReadSubscriber(ctx, db)
	if err != nil && !lacksColumn(err) {
		return nil, err
	}
	claim, err := relayrow.ReadClaim(ctx, db)
	if err != nil && !lacksColumn(err) {
		return nil, err
	}

	switch {
	case hasSubscribed:
		advice = append(advice, "Its subscriptions wait until you run `outlog identity keep`; "+
			`first read "Restoring a service" in docs/go/services.md.`)
	case claim.HasOwnMark():
		advice = append(advice, "Nothing is published to its external NATS stream until you run `outlog identity keep`.")
	}

	if r.source.HasTable("fleet_logs") {
		advice = append(advice, "Changes to the sites and their tokens since the backup are undone. "+
			`Repeat them as "Restoring headquarters" in docs/fleet/sites.md says.`)
	}

	paused, err := consumerstate.PausedNames(ctx, db)
	if err != nil {
		return advice, err
	}
	if len(paused) > 0 {
		advice = append(advice, "The restored log has a pause for "+human.Printable(strings.Join(paused, ", "))+
			". `outlog resume NAME` ends it.")
	}
	return advice, nil
}

// lacksColumn reports whether a query has failed because the log is from a release without that feature.
func lacksColumn(err error) bool { return sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR }

// adviceForLoneApp returns what remains to do after the restore of an application's file without its log.
func (r *restorer) adviceForLoneApp(log oldLog) (advice []string) {
	if !log.HasLog() {
		advice = append(advice, "The log is missing. If you have a copy of it, run `outlog restore` with that too.")
	}
	return append(advice,
		"The log may count work as done that this copy lacks. If workers write into this file, repeat their work "+
			"after the start: `outlog resend --target NAME --since DURATION --yes`. "+
			"The log also keeps the events of rows that this copy lacks, and that would send them too.",
		numbersAdvice)
}

func (r *restorer) printResult(asides []string) {
	r.printf("Restored.")
	for _, aside := range asides {
		r.printf("The old files are in %s.", human.Printable(aside))
	}

	r.printf("\nWhat remains to do:")
	if manifest := r.source.manifest; manifest != nil && !r.isOriginalPlace() {
		r.printf("- The original was %s. If this is a rehearsal, a target that is not paused delivers to the real receivers.",
			human.Printable(manifest.Database))
	}
	for _, step := range r.plan.Advice {
		r.printf("- %s", step)
	}
	if r.source.isReplica() {
		r.printf("- Start outlog and the application. If the old machine still runs, stop its application.")
	} else {
		r.printf("- Start only once the original runs nowhere else.")
	}
}
