package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/laststart"
	"outlog/internal/dev/dbtemplate"
	"outlog/store"
)

// recordedLog is a log that a test starts several times.
type recordedLog struct {
	t    *testing.T
	opts Options
}

func newRecordedLog(t *testing.T) recordedLog {
	opts := Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)}
	_, err := dbtemplate.CreateIfMissing(t.Context(), DatabasePath(opts.Dir))
	require.NoError(t, err)
	return recordedLog{t, opts}
}

func (l recordedLog) open(ctx context.Context) *Node {
	n, err := Open(ctx, l.opts)
	require.NoError(l.t, err)
	l.t.Cleanup(func() { n.Close() })
	return n
}

func (l recordedLog) run(ctx context.Context) {
	n := l.open(ctx)
	require.NoError(l.t, n.Start(ctx))
	require.NoError(l.t, n.Close())
}

func (l recordedLog) read() (record laststart.Record, found bool) {
	record, found, err := laststart.Read(DatabasePath(l.opts.Dir))
	require.NoError(l.t, err)
	return record, found
}

func (l recordedLog) record() laststart.Record {
	record, found := l.read()
	require.True(l.t, found)
	return record
}

func TestLastStartHasTheOptions(t *testing.T) {
	t.Run("also the default ones", func(t *testing.T) {
		log := newRecordedLog(t)

		log.run(t.Context())

		require.Equal(t, laststart.GoProgram, log.record().Kind)
		require.Equal(t, laststart.Options{Synchronous: "FULL", NoBroker: true}, log.record().Options)
	})

	t.Run("of the last run, and not of a script or a command", func(t *testing.T) {
		script := newRecordedLog(t)
		program := script
		program.opts.Archive = t.TempDir()
		program.opts.Retention = time.Hour
		program.run(t.Context())
		want := program.record().Options
		require.True(t, want.Archives)

		require.NoError(t, script.open(t.Context()).Close())
		command := script
		command.opts.Engine.IsCommand = true
		require.NoError(t, command.open(t.Context()).Close())
		require.Equal(t, want, program.record().Options)

		script.run(t.Context())
		require.False(t, program.record().Options.Archives)
	})

	t.Run("with the archive, until a start without it is not refused", func(t *testing.T) {
		log := newRecordedLog(t)
		archiving := log
		archiving.opts.Archive, archiving.opts.Retention = t.TempDir(), time.Hour
		archiving.run(t.Context())

		synctest.Test(t, func(t *testing.T) {
			log.t = t
			require.NoError(t, log.open(t.Context()).Start(t.Context()))
			require.True(t, log.record().Options.Archives)

			time.Sleep(2 * refusalGrace)
			require.False(t, log.record().Options.Archives)
		})
	})
}

func TestLastStartHasTheRefusal(t *testing.T) {
	failingMigration := fstest.MapFS{"00001_a.sql": {Data: []byte("-- +goose Up\nALTER TABLE oders ADD total;")}}

	for want, spoil := range map[string]func(*Options){
		"no such table: oders": func(o *Options) { o.Migrations = []store.Migrations{{Table: "app", FS: failingMigration}} },
		"Retention = 1s":       func(o *Options) { o.Retention = time.Second },
	} {
		t.Run("of Open: "+want, func(t *testing.T) {
			log := newRecordedLog(t)
			log.run(t.Context())
			require.NoError(t, os.Remove(laststart.Path(DatabasePath(log.opts.Dir))))
			spoiled := log.opts
			spoil(&spoiled)

			_, err := Open(t.Context(), spoiled)
			require.Error(t, err)
			require.Contains(t, log.record().Failure, want)

			log.run(t.Context())
			require.Empty(t, log.record().Failure)
		})
	}

	t.Run("not of a second process", func(t *testing.T) {
		log := newRecordedLog(t)
		log.open(t.Context())

		_, err := Open(t.Context(), log.opts)

		require.ErrorIs(t, err, ErrOwned)
		require.Empty(t, log.record().Failure)
	})

	t.Run("of Handle, until the program has outlived it", func(t *testing.T) {
		log := newRecordedLog(t)
		synctest.Test(t, func(t *testing.T) {
			log.t = t
			n := log.open(t.Context())
			refusal := n.Handle(consumer.Options{Name: "mail"})
			require.Error(t, refusal)
			require.NoError(t, n.Start(t.Context()))
			require.Equal(t, refusal.Error(), log.record().Failure)

			time.Sleep(2 * refusalGrace)

			require.Empty(t, log.record().Failure)
		})
	})

	t.Run("without secrets", func(t *testing.T) {
		log := newRecordedLog(t)
		log.run(t.Context())
		log.opts.Engine.Failpoint = func(string) error {
			return errors.New(`get "https://ann:hunter2@vault.example/hunter2?key=hunter2" refused`)
		}

		_, err := Open(t.Context(), log.opts)

		require.Error(t, err)
		text, err := os.ReadFile(laststart.Path(DatabasePath(log.opts.Dir)))
		require.NoError(t, err)
		require.Contains(t, string(text), "https://vault.example")
		require.NotContains(t, string(text), "hunter2")
	})
}
