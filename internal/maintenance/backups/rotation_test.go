package backups_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
)

func (f *fixture) backUpBeyondKeep() {
	for range f.opts.Keep + 2 {
		f.backUpTomorrow()
	}
}

// tenantState says what the service reports of the tenant acme.
type tenantState int

const (
	tenantPresent tenantState = iota
	tenantMissing
	tenantRemoved
)

// addTenant makes the backups include the tenant acme as state says, and returns its path.
func (f *fixture) addTenant(state *tenantState) string {
	path := f.addAppFile(func() {})
	files, _ := f.opts.Service.AppFiles(f.t.Context())
	files[0].Tenant = "acme"

	f.opts.Service.AppFiles = func(context.Context) ([]backups.AppFile, error) {
		switch *state {
		case tenantMissing:
			return []backups.AppFile{{Tenant: "acme"}}, nil
		case tenantRemoved:
			return nil, nil
		}
		return files, nil
	}
	return path
}

func TestLastBackupOfAMissingTenantStays(t *testing.T) {
	cases := []struct {
		name       string
		later      tenantState
		hasNewFile bool
		stays      bool
	}{
		{name: "while it is missing", later: tenantMissing, stays: true},
		{name: "until it returns", later: tenantPresent},
		{name: "until it is removed", later: tenantRemoved},
		{name: "if another file returns", later: tenantPresent, hasNewFile: true, stays: true},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			f, state := newFixture(t), tenantPresent
			path := f.addTenant(&state)
			if c.hasNewFile && platform.FileID(path) == "" {
				t.Skip("this file system has no creation times")
			}
			earlier, last := f.backUpTomorrow(), f.backUpTomorrow()

			state = tenantMissing
			f.backUpBeyondKeep()
			require.Equal(t, []string{"acme"}, f.list()[0].MissingTenants)
			require.NoDirExists(t, earlier.Path)
			require.DirExists(t, last.Path)

			state = c.later
			if c.hasNewFile {
				require.NoError(t, os.Rename(path, path+".lost"))
				createDatabase(t, path)
			}
			f.backUpBeyondKeep()
			require.Equal(t, c.stays, platform.Exists(last.Path))
		})
	}
}

func TestBackupWithLaterEventsStays(t *testing.T) {
	f := newFixture(t)
	f.appendEvent()
	beforeRollback := f.backUpTomorrow()

	// The log has had five events, and a rollback of the disk has taken back four.
	manifest := filepath.Join(beforeRollback.Path, backups.ManifestName)
	text, err := os.ReadFile(manifest)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(manifest, bytes.Replace(text, []byte(`"head": 1,`), []byte(`"head": 5,`), 1), 0o600))
	f.backUpTomorrow()

	for range 6 {
		f.appendEvent()
	}
	f.backUpBeyondKeep()

	require.DirExists(t, beforeRollback.Path, "also after the positions have caught up")
	require.Len(t, f.list(), f.opts.Keep+1)
}

func TestRotationInAFolderThatIsNotUTF8(t *testing.T) {
	dir := filepath.Join(testkit.RealTempDir(t), "caf\xe9")
	if err := os.Mkdir(dir, 0o700); err != nil || runtime.GOOS == "windows" {
		t.Skip("this file system has only Unicode names")
	}
	f := newFixtureIn(t, dir)

	f.backUpBeyondKeep()

	require.Len(t, f.list(), f.opts.Keep)
	require.Equal(t, filepath.Join(dir, "outlog.db"), f.list()[0].Database)
}

func TestFindingThatDependsOnTheApplicationIsLogged(t *testing.T) {
	const oldBooking = `
		CREATE TABLE bookings (day CHECK (day > 5));
		PRAGMA ignore_check_constraints = on; INSERT INTO bookings VALUES (1)`

	for _, place := range []string{"the application's file", "a Go program's log"} {
		t.Run(place, func(t *testing.T) {
			f, log := newFixture(t), new(testkit.Lines)
			f.opts.Logger = log.Logger()
			path := f.db.Path()
			if place == "the application's file" {
				path = f.addAppFile(func() {})
			}
			db, err := sql.Open("sqlite", path)
			require.NoError(t, err)
			_, err = db.Exec(oldBooking)
			require.NoError(t, errors.Join(err, db.Close()))

			f.backUpTomorrow()

			require.Equal(t, 1, log.With("CHECK constraint failed in bookings"))
		})
	}
}
