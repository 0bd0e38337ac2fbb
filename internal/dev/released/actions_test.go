package released

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/run/intake"
)

const selectPauses = `SELECT name, paused_by, copy_of <> '' FROM outlog_consumers WHERE paused ORDER BY name`

// unpackActions returns one folder of the installation "actions".
func unpackActions(t *testing.T, version, folder string) Installation {
	return currentInstallation(t, filepath.Join(unpack(t, version, "actions"), folder))
}

func TestOperatorsActionsSurviveTheUpgrade(t *testing.T) {
	eachVersionWith(t, "actions", func(t *testing.T, version string) {
		receiver := NewReceiver(t, nil /* failures */)
		in := unpackActions(t, version, "original").Sending(receiver)
		stayInPlace(t, in)
		prolongLeases(t, in, "" /* any receipt */)
		in.migrateRunLog()
		in.Exec(logFile, `DELETE FROM outlog_attempts`)

		service := in.Start("run")
		in.Do("resume crm")
		in.Emit("OrderPlaced", "discarded-2", "bulk-2")
		in.Until("crm has caught up", receiver.Has("crm", "undone-1", "corrected-2", "discarded-2", "bulk-2"))
		service.Pull(receiver, "1h")
		rest := service.Request("POST /pull/jobs?wait=0s", "", "")
		service.Stop()

		require.ElementsMatch(t, []string{"undone-1", "corrected-2", "discarded-2", "bulk-2"}, namesAt(receiver, "crm"))
		require.Equal(t, []string{"revoked-1"}, namesAt(receiver, "jobs"))
		require.Equal(t, http.StatusOK, rest.Status)
		require.NotContains(t, string(rest.Body), "leased-1", "its worker keeps the lease")
		require.Equal(t, []string{`["audit","operator",0]`, `["erp","receiver",0]`}, readRows(t, in, logFile, selectPauses))
		in.Do("verify")
	})
}

func TestHistoryKeepsItsEntries(t *testing.T) {
	eachVersionWith(t, "actions", func(t *testing.T, version string) {
		in := unpackActions(t, version, "original")
		in.migrateRunLog()

		const selectListed = `SELECT outcome FROM outlog_attempts WHERE outcome <> 'failed' AND part_of = 0 ORDER BY id`
		verbs := strings.NewReplacer(`["`, "", `"]`, "").Replace(strings.Join(readRows(t, in, logFile, selectListed), " "))
		require.Equal(t, "started paused discarded discarded resent redriven discarded discarded sent_early "+
			"reset paused paused run_now stopped retried", verbs)
		require.Regexp(t, `discarded 1 by .*: mistaken\n.* resent by`, in.Do("explain order/undone"))
		require.Regexp(t, `sent early by`, in.Do("explain order/early"))
		require.Regexp(t, `discarded by .*: withdrawn`, in.Do("explain order/cancelled"))
	})
}

func TestCopyStaysKnownAsOne(t *testing.T) {
	wantAfterAStart := []string{
		`["audit","operator",0]`, // The release has taken its reason for that of a copy, and has not marked it.
		`["crm","operator",1]`, `["erp","receiver",0]`, `["jobs","operator",1]`, `["report","copy",1]`, `["sync","copy",1]`,
	}
	wantAfterARehearsal := []string{
		`["audit","operator",1]`,
		`["crm","operator",1]`, `["erp","receiver",0]`, `["jobs","copy",1]`, `["report","copy",1]`, `["sync","copy",1]`,
	}

	eachVersionWith(t, "actions", func(t *testing.T, version string) {
		t.Run("the release has paused it", func(t *testing.T) {
			in := unpackActions(t, version, "copy")

			in.migrateRunLog()

			require.Equal(t, wantAfterAStart, readRows(t, in, logFile, selectPauses))
		})

		for name, isMigratedFirst := range map[string]bool{"it is paused before its migration": false, "it is paused afterwards": true} {
			t.Run(name, func(t *testing.T) {
				in := unpackActions(t, version, "original")
				if isMigratedFirst {
					in.migrateRunLog()
				}

				db := in.Open(logFile)
				require.NoError(t, consumerstate.PauseAsCopy(t.Context(), db, "/srv/shop/outlog.db", time.Now()))
				require.NoError(t, db.Close())
				in.migrateRunLog()

				require.Equal(t, wantAfterARehearsal, readRows(t, in, logFile, selectPauses))
				require.Equal(t, []string{`["/srv/shop/outlog.db"]`},
					readRows(t, in, logFile, `SELECT DISTINCT copy_of FROM outlog_consumers WHERE copy_of <> ''`))
			})
		}
	})
}

// TestEachReleaseKeepsItsDiscardsAndPauses compares all recorded logs before and after their migration.
func TestEachReleaseKeepsItsDiscardsAndPauses(t *testing.T) {
	const discardsBefore = `
		SELECT DISTINCT consumer, event_id FROM outlog_attempts WHERE outcome = 'discarded' AND event_id <> '' AND consumer <> '' ORDER BY 1, 2`
	const discardsAfter = `SELECT consumer, event_id FROM outlog_discards ORDER BY 1, 2`
	const pausesBefore = `SELECT name FROM outlog_consumers WHERE paused ORDER BY 1`
	const pausesAfter = `SELECT name FROM outlog_consumers WHERE paused AND paused_by = 'operator' ORDER BY 1`

	eachVersion(t, func(t *testing.T, version string) {
		for archive, file := range map[string]string{"log": "outlog.db", "run": logFile, "timers": "outlog.db"} {
			if _, err := os.Stat(filepath.Join(version, archive+".tar.gz")); err != nil {
				continue
			}
			in := Installation{T: t, Dir: unpack(t, version, archive)}
			discards, pauses := readRows(t, in, file, discardsBefore), readRows(t, in, file, pausesBefore)

			if file == logFile {
				in.Migrate(file, intake.Migrations)
			} else {
				in.Migrate(file)
			}

			require.Subset(t, readRows(t, in, file, discardsAfter), discards, archive)
			require.Equal(t, pauses, readRows(t, in, file, pausesAfter), archive)
		}
	})
}
