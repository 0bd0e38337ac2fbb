package appfile_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
)

func TestFindLockout(t *testing.T) {
	testkit.NeedsRoot(t)
	const deploy, web = 4711, 4712
	type file struct {
		name     string
		uid, gid int
		mode     fs.FileMode
	}
	setgidFolder := file{".", deploy, web, 0o775 | fs.ModeSetgid}

	for _, c := range []struct {
		name         string
		changes      []file
		wantLockout  bool
		wantBlocking string
	}{
		{name: "new files get another group", wantLockout: true},
		{name: "the folder passes its group on, and the service's umask is unknown", changes: []file{setgidFolder}},
		{name: "outlog runs in the file's group", changes: []file{{"log", deploy, web, 0o600}}},
		{name: "outlog runs as root", changes: []file{{"log", 0, 0, 0o600}, {"app.db", 0, web, 0o664}}},
		{name: "only the owner may write", changes: []file{{"app.db", deploy, web, 0o644}}},
		{name: "all may write", changes: []file{{"app.db", deploy, web, 0o666}}},
		{name: "the application has created the -wal", changes: []file{{"app.db-wal", web, web, 0o664}}, wantLockout: true},
		{
			name:         "outlog has created the -shm",
			changes:      []file{{"app.db-shm", deploy, deploy, 0o664}},
			wantLockout:  true,
			wantBlocking: "app.db-shm",
		},
		{
			name:         "the -wal is older than the group's permission",
			changes:      []file{setgidFolder, {"app.db-wal", deploy, web, 0o644}},
			wantLockout:  true,
			wantBlocking: "app.db-wal",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := testkit.RealTempDir(t)
			for _, f := range append([]file{{"app.db", deploy, web, 0o664}, {"log", deploy, deploy, 0o600}}, c.changes...) {
				path := filepath.Join(dir, f.name)
				if !exists(path) {
					require.NoError(t, os.WriteFile(path, nil, 0o600))
				}
				require.NoError(t, os.Chown(path, f.uid, f.gid))
				require.NoError(t, os.Chmod(path, f.mode))
			}
			link := filepath.Join(t.TempDir(), "current.db")
			require.NoError(t, os.Symlink(filepath.Join(dir, "app.db"), link))

			lockout := appfile.FindLockout(link, filepath.Join(dir, "log"))

			require.Equal(t, c.wantLockout, lockout != nil)
			if c.wantBlocking != "" {
				require.Equal(t, filepath.Join(dir, c.wantBlocking), lockout.Blocking)
			} else if c.wantLockout {
				require.Empty(t, lockout.Blocking)
			}
		})
	}
}
