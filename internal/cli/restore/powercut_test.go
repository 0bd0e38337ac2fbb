package restore

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/datadir"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
)

// powerCutDir is the variable that makes the test binary run backUpAndRestore in a folder.
const powerCutDir = "OUTLOG_TEST_POWER_CUT_DIR"

// backUpAndRestore makes two backups, of which the second displaces the first, and then restores it over later
// orders and a lost secret. It says when each step has ended.
func backUpAndRestore(m machine) error {
	// With one backup every second, the second start finds one due.
	if err := m.install(strings.Replace(defaultSettings, "1000000h", "1s", 1)); err != nil {
		return err
	}

	for _, order := range []string{"tea", "coffee"} {
		if err := errors.Join(m.placeOrder("app.db", order), m.backUp()); err != nil {
			return err
		}
		fmt.Println("backed up", order)
	}
	secret := targetfile.Path(m.path("app.db.outlog"), datadir.Secret, "crm")
	if err := errors.Join(m.placeOrder("app.db", "cocoa"), os.Remove(secret)); err != nil {
		return err
	}
	fmt.Println("restoring")

	if _, err := m.restore(Options{App: Replace}); err != nil {
		return err
	}
	fmt.Println("restored")
	return nil
}

func TestPowerCutDuringBackupAndRestore(t *testing.T) {
	if err := testkit.CanRecord(); err != nil {
		t.Skip("THE POWER CUT IS NOT TESTED: ", err)
	}

	dir, trace := testkit.RealTempDir(t), filepath.Join(t.TempDir(), "strace")
	var output strings.Builder
	require.NoError(t, testkit.Record(trace, io.MultiWriter(&output), []string{powerCutDir + "=" + dir}, os.Args[0]), &output)
	recording, err := testkit.LoadRecording(trace, dir)
	require.NoError(t, err)
	saidAt := map[string]int{}
	for _, said := range recording.Said {
		saidAt[strings.TrimSpace(said.Text)] = said.At
	}

	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	between := func(from, to string) int { return saidAt[from] + random.IntN(saidAt[to]-saidAt[from]) }
	moments := []int{saidAt["backed up tea"], saidAt["backed up coffee"], saidAt["restored"]}
	for range testkit.Sized(2, 30) {
		// Each backup ends with its renames, and so does the restore.
		moments = append(moments, between("backed up tea", "backed up coffee"), between("restoring", "restored"),
			saidAt["restored"]-random.IntN(40))
	}
	slices.Sort(moments)

	disk := recording.Disk()
	for _, moment := range moments {
		require.NoError(t, disk.Advance(moment))
		for _, loss := range []testkit.Loss{testkit.LoseEverything, testkit.LoseNothing, testkit.AnyLoss(random)} {
			t.Run(fmt.Sprint(moment, " loses ", loss), func(t *testing.T) {
				m := machine(testkit.RealTempDir(t))
				require.NoError(t, disk.Cut(string(m), loss, random))

				newest := checkBackupsAfterCut(t, m)
				if moment >= saidAt["backed up coffee"] {
					require.Equal(t, []string{"tea", "coffee"}, newest)
				}
				if moment >= saidAt["restoring"] {
					checkRestoreAfterCut(t, m, moment >= saidAt["restored"])
				}
			})
		}
	}
}

// checkBackupsAfterCut checks that there is a backup, and that each one is whole. It returns the newest one's orders.
func checkBackupsAfterCut(t *testing.T, m machine) []string {
	all, unreadable, err := backups.List(m.path("backups"))
	require.NoError(t, err)
	require.Empty(t, unreadable)
	require.NotEmpty(t, all)

	for _, backup := range all {
		require.NoError(t, backup.CheckSums(t.Context()))
	}
	return ordersIn(t, filepath.Join(all[0].Path, "1-app.db"))
}

// checkRestoreAfterCut checks that outlog can start only on the old files or on the restored ones, and that a second
// run finishes any mixture.
func checkRestoreAfterCut(t *testing.T, m machine, wasConfirmed bool) {
	database := m.path("app.db.outlog", "outlog.db")
	if backups.CheckNotRestoring(database) != nil {
		require.False(t, wasConfirmed)
		_, err := m.restore(Options{App: Replace})
		require.NoError(t, err)
	}

	contents, err := backups.ReadContents(t.Context(), database)
	require.NoError(t, err)
	isLogRestored := contents.Sequence > contents.Head
	require.True(t, isLogRestored || !wasConfirmed)
	if isLogRestored {
		require.Equal(t, []string{"tea", "coffee"}, ordersIn(t, m.path("app.db")))
		require.FileExists(t, database+".last-restore")
		secret := targetfile.Path(m.path("app.db.outlog"), datadir.Secret, "crm")
		require.True(t, hasSameBytes(secret, m.glob(t, "backups/2*/secret-*")[0]))
	} else {
		require.Equal(t, []string{"tea", "coffee", "cocoa"}, ordersIn(t, m.path("app.db")))
	}

	if wasConfirmed {
		require.Equal(t, []string{"tea", "coffee", "cocoa"}, ordersIn(t, m.glob(t, "app.db.before-restore-*/app.db")[0]))
	}
}
