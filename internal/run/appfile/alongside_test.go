package appfile_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/intake"
)

// runPython runs a program of another language and library beside the test, with the
// database's path as its first argument. Its standard output is returned.
func (fixture *appFixture) runPython(program string, args ...any) string {
	fixture.t.Helper()
	testkit.NeedsPrograms(fixture.t, "python3")
	command := []string{"-c", program, fixture.path}
	for _, a := range args {
		command = append(command, fmt.Sprint(a))
	}
	out, err := exec.CommandContext(fixture.t.Context(), "python3", command...).Output()
	if exit, ok := err.(*exec.ExitError); ok {
		require.NoError(fixture.t, err, string(exit.Stderr))
	}
	require.NoError(fixture.t, err)
	return strings.TrimSpace(string(out))
}

// deferred reads and then writes in one transaction that begins deferred, as most
// libraries begin theirs, and says how many failed.
const deferred = `
import sqlite3, sys, time
c = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
c.execute("select 1 from outbox").fetchone()  # no transaction can begin while another program closes the last connection
c.execute("pragma busy_timeout = " + sys.argv[2] + "000")
failed = 0
for i in range(int(sys.argv[3])):
    try:
        c.execute("begin")
        c.execute("select count(*) from (select * from outbox order by id desc limit 5)").fetchone()
        time.sleep(0.001)
        c.execute("insert into outbox (aggregate_type, aggregate_id, type, payload) values ('order', ?, 'OrderPlaced', '{}')", (i % 50,))
        c.execute("commit")
    except sqlite3.OperationalError:
        failed += 1
        if c.in_transaction: c.execute("rollback")
    time.sleep(0.002)
print(failed)
`

// slowCommit inserts a row, and holds the write lock long enough to be seen.
const slowCommit = `
import sqlite3, sys, time
c = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
c.execute("begin immediate")
c.execute("insert into outbox (aggregate_type, aggregate_id, type, payload) values ('order', 1, 'OrderPlaced', '{}')")
time.sleep(1)
c.execute("commit")
`

// TestApplicationIsNotDisturbed: transactions that read and then write succeed, although
// taken rows are removed meanwhile.
func TestApplicationIsNotDisturbed(t *testing.T) {
	testkit.OnlyWhole(t)
	transactions := testkit.Sized[int64](300, 1500)
	for _, c := range []struct {
		mode    string
		timeout int // s
	}{{"wal", 0}, {"wal", 5}, {"delete", 5}} {
		t.Run(fmt.Sprintf("%s, busy timeout %d s", c.mode, c.timeout), func(t *testing.T) {
			t.Parallel()
			fixture := newAppFixture(t)
			fixture.exec("PRAGMA journal_mode = " + c.mode)
			fixture.disconnect()
			in := fixture.intake(intake.Options{})
			fixture.run(in)
			failed := fixture.runPython(deferred, c.timeout, transactions)
			require.Equal(t, "0", failed, "transactions that failed, of %d", transactions)
			t.Log("rows removed meanwhile:", in.Status().Removed) // few where the machine is busy
			fixture.runPython(slowCommit)                         // the last fast one may not have been seen under its lock
			fixture.eventually(func() bool { return in.Status().Removed == transactions }, "all rows but the newest are taken and removed")
		})
	}
}

// TestOldSQLite: an application with SQLite 3.31 or older makes the table, and still writes
// after outlog has removed rows. OUTLOG_TEST_OLD_SQLITE names the shell of such a version.
func TestOldSQLite(t *testing.T) {
	shell := os.Getenv("OUTLOG_TEST_OLD_SQLITE")
	if shell == "" {
		testkit.RunsElsewhere(t, "OUTLOG_TEST_OLD_SQLITE is not set; `.ci/full orms` runs this test")
	}
	fixture := newAppFixture(t, `PRAGMA user_version = 1`) // a file without tables
	fixture.disconnect()
	old := func(statements string) string {
		cmd := exec.CommandContext(t.Context(), shell, "-bail", fixture.path)
		cmd.Stdin = strings.NewReader(".timeout 60000\n" + statements)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, string(out))
		return string(out)
	}
	const insert = `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', 1, 'OrderPlaced', '{}');`
	old(ddl + insert)
	in := fixture.intake(intake.Options{})
	fixture.run(in)
	fixture.eventually(func() bool { return in.Status().Imported == 1 }, "the first row is imported")

	// Rows are removed only if outlog has seen the write lock, and a busy machine can miss a short one.
	old("BEGIN IMMEDIATE;" + insert + "\n.shell sleep 1\nCOMMIT;")
	fixture.eventually(func() bool { return in.Status().Removed == 1 }, "the older row is removed")
	require.Equal(t, "ok\n", old(insert+"PRAGMA integrity_check;"))
	fixture.eventually(func() bool { return in.Status().Imported == 3 }, "the next row is taken")
}
