package restore

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/human"
	"outlog/internal/base/laststart"
	"outlog/internal/base/logrow"
	"outlog/internal/base/platform"
	"outlog/internal/base/relayrow"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/sidecar"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/replica"
	"outlog/store"
)

// oldLog is what is in the log's place before the restore.
type oldLog struct {
	backups.Contents // zero if the file is missing, empty or unreadable

	readErr error
	stamp   string // from before it was read
}

func readOldLog(ctx context.Context, database string) oldLog {
	old := oldLog{stamp: sqlitefile.ReadStamp(database).Text()}
	if platform.Exists(database) {
		old.Contents, old.readErr = backups.ReadContents(ctx, database)
	}
	return old
}

// checkBelongs refuses a copy that would take the place of something else than its original. A log that began
// after the copy, at the copy's own place, may be replaced, because a start on an empty disk creates one.
func (r *restorer) checkBelongs(old oldLog) error {
	s := r.source
	database := r.place.database
	if s.isReplica() {
		return nil // confirmClaim has decided that, and a refusal after the claim would leave no machine running.
	}
	if s.IsMirror && r.isPlaceOfSource(old) {
		return fmt.Errorf("%s is the backup of a mirror, which cannot take the place of its source, %s; "+
			"restore a backup of the source", s.path(), database)
	}
	if err := r.checkProduct(s.path(), s.IsRunLog); err != nil {
		return err
	}
	if len(old.Tables) == 0 {
		return nil
	}

	isSameKind := old.HasLog() && old.IsRunLog == s.IsRunLog && old.IsMirror == s.IsMirror
	isFromElsewhere := s.manifest != nil && !r.isOriginalPlace()
	isSuccessor := old.CreatedAt.After(s.time()) && !isFromElsewhere
	if isSameKind && (old.LogID == s.LogID || isSuccessor || r.isUndo()) {
		return nil
	}

	original := ""
	if isFromElsewhere {
		original = ", but of " + s.manifest.Database
	}
	return fmt.Errorf("%s is not a backup of %s%s; to restore it anyway, move the present log away, or choose another --dir",
		s.path(), database, original)
}

// isUndo reports whether an earlier restore has moved the copy away from this place.
func (r *restorer) isUndo() bool {
	folder := filepath.Dir(platform.Resolve(r.source.file))
	return filepath.Dir(folder) == r.place.folder() && strings.HasPrefix(folder, datadir.RestoreAside.Of(r.place.database))
}

// isRehearsal reports whether the copy's original may still be at its own place, which is another one.
func (r *restorer) isRehearsal(ctx context.Context) bool {
	if r.source.manifest == nil || r.isOriginalPlace() {
		return false
	}
	return backups.MayHaveLog(ctx, r.source.manifest.Database, r.source.LogID)
}

// isPlaceOfSource reports whether the place is known to be that of a log which is not a mirror.
func (r *restorer) isPlaceOfSource(old oldLog) bool {
	if old.HasLog() {
		return !old.IsMirror
	}

	// A mirror and its source may have the same path on their machines.
	isSourceHere := func(m backups.Manifest) bool { return !m.IsMirror && m.Database == r.place.database }
	return !r.isOriginalPlace() && slices.ContainsFunc(r.source.siblings, isSourceHere)
}

func (r *restorer) describeSource() {
	s := r.source
	kind := "the log"
	if s.IsMirror {
		kind = "a mirror of the log"
	}

	age := fmt.Sprintf("%s (%s ago)", formatTime(s.time()), human.Duration(max(time.Since(s.time()), 0)))
	switch {
	case s.manifest != nil:
		age = "It was made of " + human.Printable(s.manifest.Database) + " at " + age
	case s.LastEventAt.IsZero():
		age = "It has no events"
	default:
		age = "Its last event is from " + age
	}
	r.printf("%s has %s %s up to position %d. %s.\n", human.Printable(s.path()), kind, s.LogID, s.Head, age)
}

// describeOldLog says what the restore would do to the log's file.
func (r *restorer) describeOldLog(ctx context.Context, old oldLog) {
	database := human.Printable(r.place.database)
	switch {
	case old.readErr != nil:
		r.printf("%s cannot be read, and is replaced: %s", database, human.Printable(old.readErr.Error()))
		return
	case !old.HasLog():
		r.printf("%s is missing or empty, and is restored.", database)
		return
	}

	lastCommon := r.source.Head
	if old.LogID == r.source.LogID {
		r.printf("%s is replaced.", database)
	} else {
		r.printf("%s is replaced. It is another log, which began after the backup, at %s.", database, formatTime(old.CreatedAt))
		lastCommon = 0
	}

	lost := "the record of deliveries, retries, cancellations and pauses since the backup. " +
		"Rows that are still in the application's table are imported again."
	if !old.IsRunLog {
		lost = "all changes to the program's own tables since the backup."
	}
	count, err := queryInt(ctx, r.place.database, `SELECT count(*) FROM outbox WHERE position > ?`, lastCommon)
	if err != nil {
		lost = "its later events, and " + lost
	} else if count > 0 {
		lost = human.Count(count, "later event", "later events") + ", and " + lost
	}
	r.printf("  LOST: %s", lost)
	if count > 0 {
		oldFile := filepath.Join(r.asidePath(swap{Path: r.place.database, IsDatabase: true}, 1), filepath.Base(r.place.database))
		r.printf("  Afterwards, `outlog events --dir %s --after %d` lists those events.",
			human.ShellQuote(human.Printable(oldFile)), lastCommon)
	}
}

// stageLog prepares the log, and verifies it. restored has the application's files that are restored with it.
func (r *restorer) stageLog(ctx context.Context, old oldLog, restored []app) error {
	others, err := locate.FilesAboutLog(r.place.database, r.place.stream)
	if err != nil {
		return err
	}

	s := swap{Path: r.place.database, Stamp: old.stamp, IsDatabase: true}
	if backups.HasBecomeDataDir(r.place.folder()) {
		s.Others = append(s.Others, backups.ManifestName)
	}
	others = append(others, replica.StateFolder(r.place.database)) // A backup must not overwrite a newer replica.
	for _, other := range others {
		if filepath.Dir(platform.Resolve(other)) == r.place.folder() { // A rename cannot leave the file system.
			s.Others = append(s.Others, filepath.Base(other))
		}
	}

	return r.stage(ctx, r.source.file, s, 0o600, func(staged string) error {
		if err := update(staged, func(db *sql.DB) error { return r.markAsBackup(ctx, db, old) }); err != nil {
			return err
		}
		r.keepCapturedTables(ctx, staged, old, restored)

		err := update(staged, func(db *sql.DB) error { return r.discardFinishedDelays(ctx, db, restored) })
		if err != nil && !r.source.isLastResort() {
			return err
		}
		if r.isRehearsal(ctx) {
			if err := update(staged, func(db *sql.DB) error { return r.pauseAll(ctx, db) }); err != nil {
				return err
			}
			r.printf("Its original still exists, so this is a rehearsal, and all its deliveries are PAUSED.")
		}
		return r.verifyLog(ctx, staged)
	})
}

// pauseAll keeps a rehearsal from delivering to the real receivers.
func (r *restorer) pauseAll(ctx context.Context, db *sql.DB) error {
	return consumerstate.PauseAsCopy(ctx, db, r.source.manifest.Database, time.Now())
}

// markAsBackup gives any copy of a log the properties that store.DB.Backup gives to its own.
func (r *restorer) markAsBackup(ctx context.Context, db *sql.DB, old oldLog) error {
	// A node recognizes a backup by its journal mode.
	if _, err := db.ExecContext(ctx, `PRAGMA journal_mode = DELETE`); err != nil {
		return err
	}
	if err := relayrow.MarkBackup(ctx, db); err != nil {
		return err
	}
	if r.source.IsMirror { // It must have the positions of its source.
		return nil
	}
	return setSequence(ctx, db, "outbox", nextSequence(r.source.Progress, r.laterProgress(old)))
}

// laterProgress returns how far the log is known to have come, also after the copy was made.
func (r *restorer) laterProgress(old oldLog) backups.Progress {
	latest := old.Progress
	for _, other := range r.source.siblings {
		if other.LogID == r.source.LogID {
			latest.Head = max(latest.Head, other.Head)
			latest.Sequence = max(latest.Sequence, other.Sequence)
			latest.LastRow = max(latest.LastRow, other.LastRow)
		}
	}

	// Each generation that is passed over may have begun with a restore, and used the positions after another gap.
	if from := r.source.replica; from != nil {
		passedOver := int64(from.state.Generation - from.generation.Number - 1)
		latest.Head = max(latest.Head, r.source.Head+passedOver*logrow.BackupPositionGap)
	}
	return latest
}

// nextSequence returns the position after which a restored log continues. That is well above each position that is
// known to be used, because more may have followed. It skips whole gaps, by which a mirror recognizes a restore.
func nextSequence(copied, later backups.Progress) int64 {
	const gap = logrow.BackupPositionGap
	used := max(later.Head+gap/2, later.Sequence)

	sequence := max(copied.Sequence, copied.Head+gap)
	if sequence < used {
		missingGaps := (used - sequence + gap - 1) / gap
		sequence += missingGaps * gap
	}
	return sequence
}

// checkProduct refuses a Go program's copy for `outlog run`, and the reverse.
func (r *restorer) checkProduct(source string, isRunLog bool) error {
	if isRunLog && r.opts.Sidecar == nil {
		return fmt.Errorf("cannot restore %s: %w", source, sidecar.ErrNotLinked)
	}
	if !isRunLog && r.opts.Config != nil {
		return fmt.Errorf("%s has the log of a Go program, but these settings are for `outlog run`; "+
			"name the program's directory with --dir", source)
	}
	return nil
}

func (r *restorer) verifyLog(ctx context.Context, staged string) error {
	var checks []store.Check
	if r.source.IsRunLog {
		checks = append(checks, r.opts.Sidecar.ImportCheck())
	}

	verified, err := backups.VerifyLog(ctx, staged, checks)
	r.printFindings(r.place.database, verified.Findings)

	failed, hasFailed := errors.AsType[*backups.CheckError](err)
	if !hasFailed {
		return err
	}

	if r.source.isReplica() {
		return fmt.Errorf("%w; choose an earlier state with --at", err)
	}
	if r.source.isLastResort() {
		r.printf("  DAMAGED: %s", human.Printable(failed.Error()))
		return nil
	}
	return fmt.Errorf("%w; if you have no better copy, add %s to the file's name, and restore that file", err, backups.FailedSuffix)
}

// checkFile fails for a staged copy that is damaged, and prints its other findings.
func (r *restorer) checkFile(ctx context.Context, staged, path string) error {
	findings, err := backups.CheckFile(ctx, staged)
	r.printFindings(path, findings)
	return err
}

func (r *restorer) printFindings(path, findings string) {
	if findings != "" {
		r.printf("The copy of %s has a finding that can depend on the application, and is no damage: %s",
			human.Printable(path), human.Printable(findings))
	}
}

// stageSmallFiles prepares the generated secrets and the records of the last start. The files that are in place
// are newer, and stay, except the secrets of another log: the receivers know those of the backup.
func (r *restorer) stageSmallFiles(ctx context.Context, old oldLog) error {
	places, secrets, err := r.smallFiles()
	if err != nil {
		return err
	}

	logSwap := r.plan.Swaps[0]
	for from, to := range places {
		stays := platform.Exists(to) && !slices.Contains(logSwap.Others, filepath.Base(to))
		isOthersSecret := slices.Contains(secrets, from) && old.HasLog() && old.LogID != r.source.LogID
		if stays && (!isOthersSecret || hasSameBytes(from, to)) {
			continue
		}

		if stays {
			r.printf("%s is replaced by the signing secret of the backup.", human.Printable(to))
		}
		if err := r.stage(ctx, from, swap{Path: to}, 0o600, nil); err != nil {
			return err
		}
	}
	return nil
}

// smallFiles returns the place of each small file next to the copy, and which of them are secrets.
func (r *restorer) smallFiles() (places map[string]string, secrets []string, err error) {
	folder := r.source.folder
	if r.source.isLastResort() {
		folder = filepath.Dir(r.source.file)
	}
	if folder == "" {
		return nil, nil, nil
	}

	places = map[string]string{}
	if record := laststart.Path(filepath.Join(folder, backups.LogName)); platform.Exists(record) {
		places[record] = laststart.Path(r.place.database)
	}
	if !r.source.IsRunLog {
		return places, nil, nil
	}

	paths, err := locate.FilesForBackup(folder)
	if err != nil {
		return nil, nil, err
	}
	for _, path := range paths {
		places[path] = filepath.Join(platform.Resolve(r.place.dataDir), filepath.Base(path))
	}
	secrets, err = webhook.SecretFiles(folder)
	return places, secrets, err
}

func hasSameBytes(a, b string) bool {
	textA, errA := os.ReadFile(a)
	textB, errB := os.ReadFile(b)
	return errors.Join(errA, errB) == nil && bytes.Equal(textA, textB)
}
