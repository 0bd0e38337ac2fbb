//go:build unix

package simulation

import (
	"database/sql"
	"os"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
)

// closeTries is how often an application closes its busy file before outlog counts as always
// having it open. A single close may fall into a read.
const closeTries = 40

// replaceFile has an application with WAL copy its file, keep writing, close the file and move the
// copy into place. The file must then be the copy, without the later writes.
func (sim *simulation) replaceFile(app *application) {
	if app.journal != "wal" {
		return
	}
	copied := app.copy()
	for try := 1; ; try++ {
		for range 5 {
			app.exec(`INSERT INTO ballast VALUES ('later')`)
			time.Sleep(5 * time.Millisecond)
		}
		if sim.replaceIfLast(app, copied) {
			break
		}
		require.Less(sim.t, try, closeTries, "outlog outlives the application's connection")
	}
	require.Empty(sim.t, app.column(`SELECT bytes FROM ballast WHERE bytes = 'later'`), "the old -wal was applied to the new file")
	require.Equal(sim.t, []string{"ok"}, app.column(`PRAGMA integrity_check`))
}

// replaceIfLast closes the application's file, and replaces it if that close was the last one. The
// service is suspended meanwhile, so that it cannot open the file between the check and the rename.
func (sim *simulation) replaceIfLast(app *application, with string) (replaced bool) {
	sim.service.suspend()
	defer sim.service.signal(syscall.SIGCONT)
	app.close()
	defer app.open()
	if _, err := os.Stat(app.path + "-wal"); err == nil {
		return false
	}
	require.NoError(sim.t, os.Rename(with, app.path))
	return true
}

// copy makes a compacted copy of the file in WAL mode, and returns its path.
func (a *application) copy() string {
	path := a.path + ".copy"
	a.exec(`VACUUM INTO ?`, path)
	db, err := sql.Open("sqlite", path)
	require.NoError(a.t, err)
	_, err = db.Exec(`PRAGMA journal_mode = wal`)
	require.NoError(a.t, err)
	require.NoError(a.t, db.Close())
	return path
}

// suspend returns when all threads of the service have stopped.
func (s *service) suspend() {
	s.signal(syscall.SIGSTOP)
	var status syscall.WaitStatus
	var err error = syscall.EINTR
	for err == syscall.EINTR {
		_, err = syscall.Wait4(s.cmd.Process.Pid, &status, syscall.WUNTRACED, nil)
	}
	require.NoError(s.t, err)
	require.False(s.t, status.Exited(), "outlog had ended by itself")
}
