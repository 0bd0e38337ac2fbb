package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/webhook"
	runner "outlog/internal/service/run"
	"outlog/internal/source/intake"
	"outlog/node"
	"outlog/store"
)

type backupCmd struct {
	dataDir
	jsonFlag
	To string `arg:"" name:"dir" type:"path" predictor:"dir" help:"New or empty directory. After a successful backup it is a complete data directory."`
}

// backupDocument is the output of backup.
type backupDocument struct {
	Dir     string         `json:"dir"`
	LogID   string         `json:"log_id"`
	Head    int64          `json:"head"` // position of the last event in it
	Bytes   int64          `json:"bytes"`
	Seconds float64        `json:"seconds"`
	Checks  []store.Result `json:"checks"`
}

// Run copies the database, whether or not a node is running, checks the copy, and
// only then gives it its final name. The stream is left out: it is rebuilt.
func (c *backupCmd) Run(ctx context.Context, out output) error {
	db, err := c.openReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	if err := c.prepare(ctx, db); err != nil {
		return err
	}
	final := node.DatabasePath(c.To)
	partial := final + ".partial"
	began := time.Now()
	d := backupDocument{Dir: c.To}
	err = copyDatabase(ctx, db, partial, out)
	if err == nil {
		d.LogID, d.Head, d.Checks, err = checkCopy(ctx, partial, out)
	}
	if err == nil {
		err = errors.Join(webhook.CopySecrets(c.folder(), c.To), runner.CopyRecord(c.folder(), c.To))
	}
	if err == nil {
		err = errors.Join(platform.Rename(partial, final), store.SyncDir(c.To), store.SyncDir(filepath.Dir(c.To)))
	}
	if err != nil {
		_ = os.Remove(partial)
		return fmt.Errorf("backup to %s: %w", c.To, err)
	}
	d.Seconds = time.Since(began).Seconds()
	if d.Bytes, err = platform.Used(final); err != nil {
		return err
	}
	if c.JSON {
		return writeJSON(out.Out, d)
	}
	next, err := c.nextStep(ctx, db)
	if err == nil {
		_, err = fmt.Fprintf(out.Out, "%s: %s, log %s up to position %d, %d checks passed, in %s\n%s\n", c.To, human.Size(d.Bytes), d.LogID, d.Head, len(d.Checks), human.Duration(time.Duration(d.Seconds*float64(time.Second))), next)
	}
	return err
}

// nextStep says how to start from the copy of db.
func (c *backupCmd) nextStep(ctx context.Context, db *store.DB) (string, error) {
	to := human.Word(c.To)
	next := "`outlog serve --dir " + to + "` starts from it"
	other, err := program(ctx, db)
	if err != nil {
		return "", err
	}
	beside, err := hasMigrations(ctx, db, intake.Migrations)
	switch {
	case beside:
		next = "to restore it, stop outlog and replace the directory " + human.Word(c.folder()) + " with a copy of it"
	case other != "":
		next = fmt.Sprintf("%s is the copy, for %s", node.DatabasePath(c.To), human.Printable(other))
	}
	if c.publishesOutside(ctx) {
		next += fmt.Sprintf("\nthe stream is on an external NATS server: first run `outlog identity keep --dir %s` if the copy replaces the original, or `outlog identity new --dir %[1]s` if both will run", to)
	}
	return next, err
}

// prepare makes the directory, if it has room for the copy.
func (c *backupCmd) prepare(ctx context.Context, db *store.DB) error {
	if _, _, err := newDataDir("each backup", c.To); err != nil {
		return err
	}
	need, err := copySize(ctx, db)
	if err != nil {
		return err
	}
	if room, err := platform.SpaceOf(c.To); err == nil && room.Free < need {
		return fmt.Errorf("%s has %s free, the backup needs %s", c.To, human.Size(room.Free), human.Size(need))
	}
	return nil
}

// copySize is about how large a copy will be.
func copySize(ctx context.Context, db *store.DB) (bytes int64, err error) {
	err = db.Reader().QueryRowContext(ctx, `SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size`).Scan(&bytes)
	return bytes, err
}

// copyDatabase copies, and shows progress based on the size of the copy.
func copyDatabase(ctx context.Context, db *store.DB, to string, out output) error {
	size, err := copySize(ctx, db)
	if err != nil {
		return err
	}
	bar := newBytes(out.Err, size, "copying the database")
	defer bar.Finish()
	done := make(chan error, 1)
	go func() { done <- db.Backup(ctx, to) }()
	look := time.NewTicker(100 * time.Millisecond)
	defer look.Stop()
	for {
		select {
		case err := <-done:
			return err
		case <-look.C:
			if now, err := platform.Used(to); err == nil {
				bar.Reach(min(now, size))
			}
		}
	}
}

// checkCopy runs all checks on a copy, and says what is in it.
func checkCopy(ctx context.Context, path string, out output) (logID string, head int64, checks []store.Result, err error) {
	bar := newSpinner(out.Err, "checking the copy")
	defer bar.Finish()
	db, err := store.OpenReader(ctx, path)
	if err != nil {
		return "", 0, nil, err
	}
	defer db.Close()
	application, err := applicationChecks(ctx, db)
	if err != nil {
		return "", 0, nil, err
	}
	if checks, err = admin.Verify(ctx, db, application...); err != nil {
		return "", 0, nil, err
	}
	for _, r := range checks {
		if !r.OK {
			return "", 0, nil, fmt.Errorf("the copy does not pass %q: %s; `outlog verify` shows whether the database does", r.Name, r.Detail)
		}
	}
	s, err := admin.ReadStatus(ctx, db)
	return s.LogID, s.Head, checks, err
}
