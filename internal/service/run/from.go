package run

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/source/intake"
	"outlog/node"
)

// Two files say where a log begins in a file that it does not know: the record of `outlog recover` has the
// choice, and the marks say what "now" means. Both apply until every file has been read.

// markTime bounds how long the marks delay an application's start. A file without one is judged by its rows' times.
const markTime = 10 * time.Second

func marksPath(dir string) string { return node.DatabasePath(dir) + ".marks" }

// readMarks returns the stored marks, or nil.
func readMarks(dir string) *intake.Marks {
	var m intake.Marks
	if readJSON(marksPath(dir), &m) != nil {
		return nil
	}
	return &m
}

// keepMarks stores marks, unless there are earlier ones: the rows since then are the application's too.
func keepMarks(dir string, m *intake.Marks) error {
	if readMarks(dir) != nil {
		return nil
	}
	return writeJSON(marksPath(dir), m)
}

// mark returns the marks of the application's files as they are now.
func (c *Config) mark(ctx context.Context) *intake.Marks {
	ctx, cancel := context.WithTimeout(ctx, markTime)
	defer cancel()
	m := &intake.Marks{At: time.Now()}
	paths := c.outboxFiles()
	if c.Pattern != nil {
		tenants, _ := c.TenantFiles() // the start reports a folder that cannot be read
		paths = slices.AppendSeq(paths, maps.Values(tenants))
	}
	for _, path := range paths {
		if source, err := c.Source(path, nil); err == nil {
			m.Add(ctx, source)
			_ = source.Close() // it was only read
		}
	}
	return m
}

// ChooseFrom makes the choice of --from for the next start. No service may be running. c may be nil.
func ChooseFrom(ctx context.Context, c *Config, dir, from string) error {
	if !platform.Exists(marksPath(dir)) {
		marks := &intake.Marks{At: time.Now()}
		if c != nil {
			marks = c.mark(ctx)
		}
		if err := keepMarks(dir, marks); err != nil {
			return err
		}
	}
	last := readRecovery(dir)
	last.From = from
	return writeJSON(recoveryPath(dir), last)
}

// takeChoice lets the choice of a recovery replace the setting, because a forgotten `--from now` would skip
// the rows that a damaged log has not delivered.
func (c *Config) takeChoice() {
	c.choice = readRecovery(c.Dir)
	c.From = cmp.Or(c.choice.From, c.From)
}

// hasNewChoice reports whether `outlog recover` has been run since takeChoice.
func (c *Config) hasNewChoice() bool {
	now := readRecovery(c.Dir)
	return now.From != "" && (now.From != c.choice.From || now.File != c.choice.File)
}

// endChoice gives --from its usual meaning again, once the log knows every file.
func (r *Runner) endChoice() {
	for _, in := range r.intakes {
		if s := in.Status(); !s.HasBegun && s.State != intake.Unused {
			return
		}
	}
	dir := r.currentConfig().Dir
	var err error
	if last := readRecovery(dir); last.From != "" {
		last.From = ""
		err = writeJSON(recoveryPath(dir), last)
	}
	if err == nil && platform.Exists(marksPath(dir)) {
		err = os.Remove(marksPath(dir))
	}
	if err != nil {
		r.log.Warn("could not record the end of the recovery", "error", err)
	}
}
