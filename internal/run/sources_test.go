package run

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/internal/run/intake"
	"outlog/node"
)

func (a *app) rows() (n int) {
	require.NoError(a.t, a.db.QueryRow(`SELECT count(*) FROM outbox`).Scan(&n))
	return n
}

// reportedReasons returns the reasons of a reporter, before the rules have judged them.
func reportedReasons(ctx context.Context, r health.Reporter) []node.Reason {
	var w health.Watch
	health.Register(&w, r)
	return health.Gather(ctx, &w, &health.Facts{})
}

func (s *runningService) sourceReasons(ctx context.Context) []node.Reason {
	return reportedReasons(ctx, s.reportSources)
}

// awaitSourceSymptom waits until the sources have a reason with a symptom, and returns it.
func (s *runningService) awaitSourceSymptom(symptom string) (reason node.Reason) {
	s.t.Helper()
	require.Eventually(s.t, func() bool {
		list := s.sourceReasons(s.t.Context())
		i := slices.IndexFunc(list, func(r node.Reason) bool { return r.Symptom == symptom })
		if i >= 0 {
			reason = list[i]
		}
		return i >= 0
	}, testkit.Limit, 10*time.Millisecond, symptom)
	return reason
}

// TestRowsOfAnExistingTableStay: settings decide whether delivered rows are deleted. After a
// restart with removal allowed, outlog deletes all that the first run left.
func TestRowsOfAnExistingTableStay(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	t.Parallel()
	for _, keeps := range []string{"table: outbox\n", "columns: { type: type }\n", "remove_rows: false\n"} {
		t.Run(keeps, func(t *testing.T) {
			t.Parallel()
			a, r := newApp(t), newReceiver(t)
			target := "deliver: { crm: { webhook: " + r.url + " } }\n"
			s := launch(t, a.config(keeps+target))
			for range 3 {
				a.emit("1", "OrderPlaced", "{}")
			}
			r.next(t, 3)
			require.NoError(t, s.node.WaitApplied(t.Context(), "crm", 3))
			require.False(t, s.intakes[0].Status().RemovesRows)
			require.Empty(t, s.sourceReasons(t.Context()))
			s.stop()

			s = launch(t, a.config("table: outbox\nremove_rows: true\n"+target))
			a.emit("1", "OrderPaid", "{}")
			require.Eventually(t, func() bool { return s.intakes[0].Status().Removed == 3 }, testkit.Limit, 10*time.Millisecond)
			require.Equal(t, 1, a.rows())
		})
	}
}

// TestMigrationThatKeepsRowsIsReported, until remove_rows decides.
func TestMigrationThatKeepsRowsIsReported(t *testing.T) {
	t.Parallel()
	for cause, migration := range map[string]string{
		"a column of its own, tenant": `ALTER TABLE outbox ADD COLUMN tenant TEXT`,
		"audit has a foreign key":     `CREATE TABLE audit (event INTEGER REFERENCES outbox)`,
	} {
		a, r := newApp(t), newReceiver(t)
		target := "deliver: { crm: { webhook: " + r.url + " } }\n"
		s := launch(t, a.config(target))
		a.exec(migration)
		a.emit("1", "OrderPlaced", "{}")
		reason := s.awaitSourceSymptom(health.SymptomRowsKept)
		require.Contains(t, reason.Detail, cause)
		require.Contains(t, reason.Advice, "remove_rows: true")
		s.stop()

		s = launch(t, a.config("remove_rows: false\n"+target))
		a.emit("1", "OrderPaid", "{}")
		require.NoError(t, s.node.WaitApplied(t.Context(), "crm", 2))
		require.Empty(t, s.sourceReasons(t.Context()))
	}
}

// TestDataDirectoryIsNewOrRestored: both starts say what follows, and deliver the waiting row.
func TestDataDirectoryIsNewOrRestored(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	yaml := "deliver: { crm: { webhook: " + r.url + " } }\n"
	s := launch(t, a.config(yaml))
	a.emit("1", "OrderPlaced", "1")
	a.emit("1", "OrderPaid", "2")
	require.Eventually(t, func() bool { return a.rows() == 1 }, testkit.Limit, 10*time.Millisecond)
	require.Empty(t, s.sourceReasons(t.Context()))
	r.next(t, 2)
	require.NoError(t, s.node.Drain(testkit.Limited(t))) // The backup must have both results.
	backup := filepath.Join(t.TempDir(), "outlog.db")
	require.NoError(t, s.node.Store().Backup(t.Context(), backup))
	r.answer(func(document.Event) int { return http.StatusInternalServerError })
	a.emit("2", "OrderPlaced", "3")
	s.stop()
	r.answer(nil)

	saved, err := os.ReadFile(backup)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(node.DatabasePath(s.currentConfig().Dir), saved, 0o600)) // the same file, with other content
	s = launch(t, a.config(yaml))
	require.Contains(t, s.awaitSourceSymptom(health.SymptomNewDirectory).Detail, "restored")
	require.Equal(t, []string{"3"}, r.next(t, 1))
	s.stop()

	require.NoError(t, os.RemoveAll(s.currentConfig().Dir))
	s = launch(t, a.config(yaml))
	require.Contains(t, s.awaitSourceSymptom(health.SymptomNewDirectory).Detail, "versions start again")
}

// TestWhyRowsStay: a removed target is named at once, and a lasting obstacle after a while.
func TestWhyRowsStay(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	s := launch(t, a.config("deliver: { crm: { webhook: "+r.url+" }, old: { webhook: "+r.url+" } }\n"))
	s.stop()
	s = launch(t, a.config("deliver: { crm: { webhook: "+r.url+" } }\n"))
	a.emit("1", "OrderPlaced", "1")
	a.emit("1", "OrderPaid", "2")
	r.next(t, 2)
	require.Contains(t, reportedReasons(t.Context(), s.reportUnconfiguredTargets)[0].Detail, "their rows in the application's table")
	require.Equal(t, 2, a.rows())

	stuck := intake.BlockedRemoval{Since: time.Now(), Rows: blockedRemovalMinRows, Reason: "Litestream"}
	require.Empty(t, sourceHealth{Status: intake.Status{BlockedRemoval: &stuck}}.keptRowReasons())
	stuck.Since = stuck.Since.Add(-blockedRemovalMinAge)
	reason := sourceHealth{Status: intake.Status{BlockedRemoval: &stuck}}.keptRowReasons()[0]
	require.Contains(t, reason.Detail, "Litestream")
	require.Contains(t, reason.Advice, "outlog trim")
}

// TestOrderOfDatabases: the data directory of a list is the one that has a log.
func TestOrderOfDatabases(t *testing.T) {
	root := t.TempDir()
	files := []string{filepath.Join(root, "acme.db"), filepath.Join(root, "shop.db")}
	makeLog := func(file string) {
		require.NoError(t, os.Mkdir(file+".outlog", 0o700))
		require.NoError(t, os.WriteFile(node.DatabasePath(file+".outlog"), nil, 0o600))
	}
	makeLog(files[1])
	dir, err := defaultDataDir(files)
	require.NoError(t, err)
	require.Equal(t, "shop.db.outlog", filepath.Base(dir))
	makeLog(files[0])
	_, err = defaultDataDir(files)
	require.ErrorContains(t, err, "set dir")
}

// TestDataDirBehindALink is kept when the link is switched, or else there is a warning.
func TestDataDirBehindALink(t *testing.T) {
	for _, c := range []struct {
		target, logs, want string
		warns              bool
	}{
		{"v1.db", "", "app.db", false},
		{"v1.db", "v1.db", "v1.db", true},
		{"big/v1.db", "app.db", "app.db", false},
		{"big/v1.db", "app.db big/v1.db", "big/v1.db", true},
		{"big/v1.db", "", "big/v1.db", true},
	} {
		root := testkit.RealTempDir(t)
		if err := os.Symlink(c.target, filepath.Join(root, "app.db")); err != nil {
			t.Skip(err)
		}
		for file := range strings.FieldsSeq(c.logs) {
			dir := filepath.Join(root, file+".outlog")
			require.NoError(t, os.MkdirAll(dir, 0o700))
			require.NoError(t, os.WriteFile(node.DatabasePath(dir), nil, 0o600))
		}
		config, err := Read(write(t, "database: "+filepath.Join(root, "app.db")+"\n"))
		require.NoError(t, err)
		require.Equal(t, filepath.Join(root, c.want+".outlog"), config.Dir, "%+v", c)
		require.Equal(t, c.warns, len(config.Warnings) > 0, "%+v", c)
	}
}

// TestSourceIsAllFailing when ten rows in a row are refused, also across a restart, until one gets through.
func TestSourceIsAllFailing(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	emit := func(rows int, payload string) {
		for range rows {
			a.emit(fmt.Sprint(a.rows()), "OrderPlaced", payload)
		}
	}
	shutOut := func() bool {
		r, err := Open(t.Context(), a.config("remove_rows: false\n"), Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer r.Close()
		_, err = r.Once(t.Context())
		require.NoError(t, err)
		return slices.ContainsFunc(reportedReasons(t.Context(), r.reportSources), health.RowsAllInvalid.Is)
	}
	emit(5, "{oops")
	emit(1, "1")
	emit(rules.ManyFailures-1, "{oops")
	require.False(t, shutOut())
	emit(1, "{oops")
	require.True(t, shutOut())
	require.True(t, shutOut())
	emit(1, "1")
	require.False(t, shutOut())
}
