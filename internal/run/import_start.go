package run

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/run/intake"
)

// This file decides where the import starts in an application's file that is new to the log. Two
// files in the data directory control that, until every source has been read:
//
//   - The recovery record has the operator's choice of --from: beginning or now.
//   - The marks file says what "now" means. A mark is the last row that a source had at that time.

// markTimeout limits how long taking the marks may delay the application's start. For a file
// without a mark, the intake uses the timestamps of the rows instead.
const markTimeout = 10 * time.Second

func marksPath(dir string) string { return datadir.Marks.In(dir) }

// readMarks returns the stored marks, or nil.
func readMarks(dir string) *intake.Marks {
	var m intake.Marks
	if readJSON(marksPath(dir), &m) != nil {
		return nil
	}
	return &m
}

// saveMarksIfAbsent stores the rows after which `--from now` begins, unless such marks are stored
// already. The earlier marks must win, because the rows that the application has written since then
// must be delivered too.
func saveMarksIfAbsent(dir string, m *intake.Marks) error {
	if readMarks(dir) != nil {
		return nil
	}
	return writeJSON(marksPath(dir), m)
}

// markSources notes the current last row of each outbox table, so that a later start with `--from
// now` skips only the rows up to these marks. It leaves out the files that it cannot read.
func (c *Config) markSources(ctx context.Context) *intake.Marks {
	ctx, cancel := context.WithTimeout(ctx, markTimeout)
	defer cancel()

	marks := &intake.Marks{At: time.Now()}
	paths := c.outboxFiles()
	if c.Pattern != nil {
		tenants, _ := c.TenantFiles() // The start reports a folder that cannot be read.
		paths = slices.AppendSeq(paths, maps.Values(tenants))
	}

	for _, path := range paths {
		source, err := c.NewSource(path, nil)
		if err != nil {
			continue
		}
		marks.Add(ctx, source)
		_ = source.Close() // The file was only read.
	}
	return marks
}

// ChooseFrom saves an operator's choice of --from for the next start. The service must not be
// running. config is nil if the settings are unknown.
func ChooseFrom(ctx context.Context, config *Config, dir, from string) error {
	// Note the time and the current last rows, so that "now" means now and not the next start.
	if !platform.Exists(marksPath(dir)) {
		marks := &intake.Marks{At: time.Now()}
		if config != nil {
			marks = config.markSources(ctx)
		}
		if err := saveMarksIfAbsent(dir, marks); err != nil {
			return err
		}
	}

	record := readRecovery(dir)
	record.From = from
	return writeJSON(recoveryPath(dir), record)
}

// applyRecoveryChoice overrides the setting `from` with the choice of a pending recovery. Otherwise
// a `--from now` that was left on the command line would skip the rows that the damaged log has not
// delivered.
func (c *Config) applyRecoveryChoice() {
	c.recoveryAtLoad = readRecovery(c.Dir)
	c.From = cmp.Or(c.recoveryAtLoad.From, c.From)
}

// hasNewRecoveryChoice reports whether `outlog recover` has run since applyRecoveryChoice.
func (c *Config) hasNewRecoveryChoice() bool {
	record := readRecovery(c.Dir)
	return record.From != "" && (record.From != c.recoveryAtLoad.From || record.File != c.recoveryAtLoad.File)
}

// finishRecovery deletes the --from that a recovery has saved for the new log, if every outbox
// table in use has been read. Later starts then use the setting `from` again.
func (r *Runner) finishRecovery() {
	for _, in := range r.intakes {
		if s := in.Status(); !s.HasBegun && s.State != intake.Unused {
			return
		}
	}

	if err := clearRecoveryChoice(r.currentConfig().Dir); err != nil {
		r.log.Warn("could not record the end of the recovery", "error", err)
	}
}

// clearRecoveryChoice deletes the saved choice of --from, and the marks file, which says after
// which rows `--from now` begins.
func clearRecoveryChoice(dir string) error {
	if record := readRecovery(dir); record.From != "" {
		record.From = ""
		if err := writeJSON(recoveryPath(dir), record); err != nil {
			return err
		}
	}

	if !platform.Exists(marksPath(dir)) {
		return nil
	}
	return os.Remove(marksPath(dir))
}
