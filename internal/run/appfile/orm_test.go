package appfile_test

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// TestTablesOfTools: the table that a tool makes of the text for it is one that can be read,
// the tool finds nothing to change in it, and its ORM leaves the identity of a row to the
// database. OUTLOG_TEST_PYTHON names a Python that has the libraries, and
// OUTLOG_TEST_NODE_MODULES a directory with the packages for Node.
func TestTablesOfTools(t *testing.T) {
	testkit.OnlyWhole(t)
	python := cmp.Or(os.Getenv("OUTLOG_TEST_PYTHON"), "python3")
	for _, c := range []struct {
		tool, program, app string
		probe              []string // arguments with which the program succeeds if it has the libraries
	}{
		{"django", python, "django_app.py", []string{"-c", "import django"}},
		{"alembic", python, "alembic_app.py", []string{"-c", "import alembic, sqlalchemy"}},
		{"drizzle", "node", "drizzle_app.mjs", []string{"--input-type=module", "-e", `import "drizzle-orm/better-sqlite3"; import "drizzle-kit"`}},
		{"prisma", "node", "prisma_app.mjs", []string{"--input-type=module", "-e", `import "@prisma/adapter-better-sqlite3"; import "prisma/config"`}},
		{"rails", "ruby", "rails_app.rb", []string{"-e", `require "active_record"; require "sqlite3"`}},
		{"laravel", "php", "laravel_app.php", []string{"-r", `new PDO("sqlite::memory:"); require "Illuminate/Database/autoload.php";`}},
	} {
		t.Run(c.tool, func(t *testing.T) {
			dir := t.TempDir()
			if modules := os.Getenv("OUTLOG_TEST_NODE_MODULES"); modules != "" {
				require.NoError(t, os.Symlink(modules, filepath.Join(dir, "node_modules")))
			}
			call := func(args ...string) ([]byte, error) {
				cmd := exec.CommandContext(t.Context(), c.program, args...)
				cmd.Dir = dir
				return cmd.CombinedOutput()
			}
			if _, err := call(c.probe...); err != nil {
				testkit.RunsElsewhere(t, c.program+" is missing, or has no libraries of "+c.tool+"; `.ci/full orms` installs them")
			}
			text, err := os.ReadFile("testdata/" + c.app)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(filepath.Join(dir, c.app), text, 0o600))
			definition, err := appfile.Definition(c.tool)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(filepath.Join(dir, "outbox.txt"), []byte(definition), 0o600))
			fixture := newAppFixture(t, `PRAGMA user_version = 1`) // a file without tables
			fixture.disconnect()
			out, err := call(c.app, fixture.path, "outbox.txt")
			require.NoError(t, err, string(out))

			fixture.connect()
			var rows, ids int
			require.NoError(t, fixture.app.QueryRow(`SELECT count(*), count(DISTINCT event_id) FROM outbox WHERE length(event_id) >= 32 AND created_at IS NOT NULL`).Scan(&rows, &ids))
			require.Equal(t, []int{2, 2}, []int{rows, ids}, "each row has an id of its own")
			in := fixture.intake(intake.Options{})
			require.NoError(t, in.Check(t.Context()))
			fixture.run(in)
			fixture.eventually(func() bool { return in.Status().Imported == 2 }, "both rows are taken")
			require.Equal(t, []string{`{"n": 1}`, `{"n": 2}`}, fixture.payloads())
		})
	}
}
