package command

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"github.com/pressly/goose/v3"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/cli"
	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

type joined struct{ First string }

var (
	joinedV1     = event.Define[string]("customer", "Joined")
	joinedV2     = event.Upgrade(joinedV1, 2, func(name string) (joined, error) { return joined{name}, nil })
	onlyJoinedV2 = event.Define[joined]("customer", "Joined").AtVersion(2)
	left         = event.Define[string]("customer", "Left")
)

// shop is a program whose first release keeps running, with its consumer "mail" paused.
type shop struct {
	*testing.T
	opts    node.Options
	running *node.Node
	calls   atomic.Int64 // of any handler or task
	tempDir string
}

func runShop(t *testing.T) *shop {
	s := &shop{T: t, opts: node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)}, tempDir: t.TempDir()}
	t.Setenv("TMPDIR", s.tempDir)

	s.start(mail(route(s, joinedV1), route(s, left)))
	require.NoError(t, manage.Pause(t.Context(), s.running, "mail", ""))
	return s
}

func (s *shop) start(c consumer.Options) {
	n, err := node.Open(s.Context(), s.opts)
	require.NoError(s, err)
	s.Cleanup(func() { _ = n.Close() })
	require.NoError(s, n.Handle(c))
	require.NoError(s, n.Start(s.Context()))
	s.running = n
}

func route[T any](s *shop, definition event.Type[T]) consumer.Route {
	return definition.Do(func(context.Context, consumer.Event[T]) error {
		s.calls.Add(1)
		return nil
	})
}

func mail(routes ...consumer.Route) consumer.Options {
	return consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: routes}
}

func (s *shop) append(e outbox.Event) (id string) {
	require.NoError(s, s.running.Update(s.Context(), func(tx *store.Tx) error {
		appended, err := s.running.Append(s.Context(), tx, e)
		if err != nil {
			return err
		}
		id = appended[0].ID
		return nil
	}))
	return id
}

func (s *shop) remindInAYear() (id string) {
	reminder := joinedV1.Event("7", "Ada")
	reminder.NotBefore = time.Now().AddDate(0, 0, 360)
	return s.append(reminder)
}

// check rehearses a release, and requires that this leaves no trace.
func (s *shop) check(consumers ...consumer.Options) (status int, output string) {
	program := Program{Node: s.opts, Setup: func(ctx context.Context, n *node.Node) (http.Handler, error) {
		n.Go(func(context.Context) error {
			s.calls.Add(1)
			return nil
		})
		require.ErrorIs(s, n.Drain(ctx), node.ErrNotRunning)
		for _, c := range consumers {
			if err := n.Handle(c); err != nil {
				return nil, err
			}
		}
		return nil, nil
	}}
	before := s.storedState()

	var out strings.Builder
	status = cli.Program{Dir: s.opts.Dir, Rehearse: program.rehearse}.Main([]string{"check"}, &out, &out)
	s.Log(out.String())

	require.Equal(s, before, s.storedState())
	require.Zero(s, s.calls.Load())
	copies, err := os.ReadDir(s.tempDir)
	require.NoError(s, err)
	require.Empty(s, copies)
	return status, out.String()
}

func (s *shop) storedState() string {
	const query = `SELECT json_array(count(*), (SELECT json_group_array(name || types) FROM outlog_consumers)) FROM sqlite_schema`

	var state string
	require.NoError(s, s.running.Store().Reader().QueryRowContext(s.Context(), query).Scan(&state))
	folders, err := filepath.Glob(filepath.Join(s.opts.Dir, "*", "*"))
	require.NoError(s, err)
	return fmt.Sprint(state, folders)
}

func migrations(statement string) fs.FS {
	return fstest.MapFS{"00001_shop.sql": {Data: []byte("-- +goose Up\n" + statement)}}
}

func TestCheckPrintsThePlan(t *testing.T) {
	s := runShop(t)
	s.append(left.Event("7", "Ada"))
	s.remindInAYear()
	s.opts.Standby = true
	s.opts.Migrations = []store.Migrations{{FS: migrations(`CREATE TABLE letters (id);`), Table: "shop_migrations"}}

	status, output := s.check(mail(route(s, joinedV2), route(s, left)))
	require.Zero(t, status)
	require.Contains(t, output, "concerns no earlier events")
	require.NotContains(t, output, "migrates the log")

	farewell := consumer.Options{Name: "farewell", Formerly: "mail", Start: consumer.Beginning, Routes: []consumer.Route{route(s, left)}}
	status, output = s.check(mail(route(s, joinedV2)), farewell)
	require.Zero(t, status)
	require.Contains(t, output, "farewell takes over 1 event of type Left from mail")
	require.Contains(t, output, "outlog resume farewell")
}

func TestCheckFailsIfTheStartWouldBeRefused(t *testing.T) {
	s := runShop(t)

	twin := consumer.Options{Name: "twin", Formerly: "mail", Start: consumer.Beginning, Routes: []consumer.Route{route(s, left)}}
	status, output := s.check(mail(route(s, joinedV1), route(s, left)), twin)
	require.Equal(t, 1, status)
	require.Contains(t, output, "would not start")
	require.Contains(t, output, "both take Left")

	s.opts.Migrations = []store.Migrations{{FS: migrations(`ALTER TABLE missing ADD note;`), Table: "shop_migrations"}}
	status, output = s.check(mail(route(s, joinedV1), route(s, left)))
	require.Equal(t, 1, status)
	require.Contains(t, output, "no such table: missing")
}

func TestRemovedUpcasterShowsBeforeTheReminderIsDue(t *testing.T) {
	s := runShop(t)
	waiting, reminder := s.append(joinedV1.Event("8", "Bob")), s.remindInAYear()
	withoutUpcaster := mail(route(s, onlyJoinedV2), route(s, left))

	status, output := s.check(withoutUpcaster)
	require.Equal(t, 1, status)
	require.Contains(t, output, "mail cannot read 1 waiting event of type Joined, such as "+waiting)
	require.Contains(t, output, "mail cannot read 1 delayed event of type Joined, such as "+reminder)
	require.Contains(t, output, "give the route an upcaster")

	require.NoError(t, s.running.Close())
	s.start(withoutUpcaster)
	require.Contains(t, fmt.Sprint(s.running.Health(t.Context())), "mail cannot read 1 delayed event")

	cancellation := left.Event("7", "Ada")
	cancellation.Supersedes = true
	s.append(cancellation)
	require.Eventually(t, func() bool {
		return !strings.Contains(fmt.Sprint(s.running.Health(t.Context())), "cannot read 1 delayed event")
	}, time.Minute, 50*time.Millisecond)
}

func TestCheckOfARollbackSaysThatEventsWait(t *testing.T) {
	s := runShop(t)
	s.append(joinedV2.Event("8", joined{"Bob"}))

	for _, older := range []event.Type[string]{joinedV1, joinedV1.AtVersion(1)} {
		_, output := s.check(mail(route(s, older), route(s, left)))

		require.Contains(t, output, "runs when that release returns")
		require.NotContains(t, output, "upcaster")
	}
}

func TestCheckAnnouncesTheMigrationOfTheLog(t *testing.T) {
	dir := t.TempDir()
	db, err := sql.Open("sqlite", filepath.Join(dir, "outlog.db"))
	require.NoError(t, err)
	previous, err := goose.NewProvider(goose.DialectSQLite3, db, os.DirFS("../store/migrations"), goose.WithTableName("outlog_migrations"))
	require.NoError(t, err)
	_, err = previous.UpTo(t.Context(), 1)
	require.NoError(t, errors.Join(err, db.Close()))
	program := Program{Node: node.Options{Dir: dir, NoBroker: true}}
	program.Setup = func(context.Context, *node.Node) (http.Handler, error) { return nil, nil }

	var out strings.Builder
	status := cli.Program{Dir: dir, Rehearse: program.rehearse}.Main([]string{"check"}, &out, &out)

	require.Zero(t, status, out.String())
	require.Contains(t, out.String(), "the previous release then no longer starts")
}

func TestCheckLeavesTheDiskItsHeadroom(t *testing.T) {
	require.NoError(t, checkSpace(1, t.TempDir()))
	require.ErrorContains(t, checkSpace(1<<60, t.TempDir()), "set TMPDIR")
}

func TestCheckRemovesTheCopyOfAKilledOne(t *testing.T) {
	s := runShop(t)
	left := filepath.Join(s.tempDir, "outlog-check-1")
	require.NoError(t, os.Mkdir(left, 0o700))
	require.NoError(t, os.Chtimes(left, time.Time{}, time.Now().Add(-2*time.Hour)))

	s.check(mail(route(s, joinedV1)))

	require.NoDirExists(t, left)
}

func TestCheckKnowsOfAPendingReset(t *testing.T) {
	s := runShop(t)
	require.NoError(t, manage.Resume(t.Context(), s.running, "mail"))
	s.append(joinedV1.Event("8", "Bob"))
	require.NoError(t, s.running.Drain(t.Context()))
	require.NoError(t, s.running.StopConsumer(t.Context(), "mail"))
	s.calls.Store(0)
	require.NoError(t, s.running.Update(t.Context(), func(tx *store.Tx) error {
		_, err := consumer.RequestReset(t.Context(), tx, "mail", consumer.ResetRequest{To: "beginning"}, time.Now())
		return err
	}))
	next := mail(route(s, onlyJoinedV2), route(s, left))
	next.Clear = func(context.Context, *store.Tx, int64) error { return nil }

	status, output := s.check(next)

	require.Equal(t, 1, status)
	require.Contains(t, output, "mail has a pending reset")
	require.Contains(t, output, "mail cannot read 1 waiting event")
}

func TestResetThatWillBeRefusedSettlesNoNewType(t *testing.T) {
	s := runShop(t)
	require.NoError(t, manage.Resume(t.Context(), s.running, "mail"))
	moved := event.Define[string]("customer", "Moved")
	s.append(moved.Event("8", "Bob"))
	s.append(left.Event("8", "Bob"))
	require.NoError(t, s.running.Drain(t.Context()))
	require.NoError(t, s.running.StopConsumer(t.Context(), "mail"))
	s.calls.Store(0)
	require.NoError(t, s.running.Update(t.Context(), func(tx *store.Tx) error {
		_, err := consumer.RequestReset(t.Context(), tx, "mail", consumer.ResetRequest{To: "0"}, time.Now())
		return err
	}))
	next := mail(route(s, joinedV1), route(s, left), route(s, moved))

	status, _ := s.check(next)
	require.Equal(t, 1, status, "it has no Clear")

	next.Clear = func(context.Context, *store.Tx, int64) error { return nil }
	status, _ = s.check(next)
	require.Zero(t, status)
}

func TestCheckExplainsItself(t *testing.T) {
	program := Program{Node: node.Options{Dir: filepath.Join(t.TempDir(), "misspelt"), NoBroker: true}}
	program.Setup = func(context.Context, *node.Node) (http.Handler, error) { return nil, nil }
	run := func(args ...string) string {
		var out strings.Builder
		cli.Program{Dir: program.Node.Dir, Rehearse: program.rehearse}.Main(args, &out, &out)
		return strings.Join(strings.Fields(out.String()), " ")
	}

	require.Contains(t, run("check", "--help"), "main and Setup really run")
	require.Contains(t, run("check"), "There is no database at")
}

func TestCheckWarnsOfIDsWithoutTenants(t *testing.T) {
	s := runShop(t)
	s.append(left.Event("7", "Ada"))
	release := mail(route(s, joinedV1), route(s, left))
	release.TenantConcurrency = 2

	status, output := s.check(release)
	require.Zero(t, status)
	require.Contains(t, output, "TenantConcurrency of mail has no effect")

	s.append(left.Event("acme:8", "Ada"))
	_, output = s.check(release)
	require.NotContains(t, output, "has no effect")
}
