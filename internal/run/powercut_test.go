package run

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/store"
)

// TestPowerCut records every write and sync of an application and of the service next to it. It then rebuilds
// their folder as a power cut would have left it, and compares that with what had left the machine by then.

const powerRole = "OUTLOG_TEST_POWER_ROLE"

var powerRoles = map[string]func(dir string) error{"application": powerApplication, "service": powerService}

const powerSchema = `CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT NOT NULL DEFAULT (lower(hex(randomblob(16)))),
		aggregate_type TEXT NOT NULL, aggregate_id TEXT NOT NULL, type TEXT NOT NULL, payload TEXT NOT NULL, headers TEXT, created_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP);
	CREATE TABLE orders (name TEXT PRIMARY KEY);
	CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT);
	INSERT INTO items VALUES (1, 'first'), (2, 'second')`

// The target does not take the captured events, so only GET /events shows them.
const powerConfig = `database: [app.db, "tenants/*/app.db"]
dir: data
http: 127.0.0.1:0
capture:
  items: { columns: [name], database: app.db }
deliver:
  crm: { webhook: "env:CRM", types: Placed, backoff: 1ms..1ms, attempts: 1000 }
`

func powerService(dir string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	c, err := Read(filepath.Join(dir, FileName))
	if err != nil {
		return err
	}
	r, err := Open(ctx, c, Options{Logger: slog.New(slog.DiscardHandler), pageBytes: 1024}) // as without capture
	if err != nil {
		return err
	}
	err = r.Run(ctx, func(address string) error {
		_, err := fmt.Println("ready", address)
		return errors.Join(err, platform.DisableReserve(node.DatabasePath(c.Dir)))
	})
	return errors.Join(err, r.Close())
}

// openApplication opens a file whose commits do not wait for the disk.
func openApplication(path string) (*sql.DB, error) {
	db, err := sql.Open("sqlite", path+"?_pragma=busy_timeout(60000)&_pragma=journal_mode(wal)&_pragma=synchronous(1)")
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1)
	return db, nil
}

// place commits an order. In one aggregate, its event arrives only if it supersedes a reminder.
func place(db *sql.DB, name string, aggregate int) error {
	_, err := db.Exec(`BEGIN IMMEDIATE; INSERT INTO orders VALUES (?1);
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
		SELECT 'order', ?2, 'Placed', '{"name":"reminder-1"}', json_object('not_before', strftime('%FT%H:%M:%fZ', 'now', '+1 day')) WHERE ?2 = 1;
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
		VALUES ('order', ?2, 'Placed', json_object('name', ?1), json_object('outlog_supersedes', strftime('%FT%H:%M:%fZ'))); COMMIT`, name, aggregate)
	return err
}

// powerApplication is also the receiver, which says what it accepts. It refuses some events for a while.
func powerApplication(dir string) error {
	healthy := make(chan struct{})
	crm := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var e document.Event
		if json.NewDecoder(r.Body).Decode(&e) != nil {
			return
		}
		select {
		case <-healthy:
		default:
			if e.AggregateID == "3" {
				time.Sleep(100 * time.Millisecond)
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
		}
		fmt.Println("accepted", nameOf(e))
	}))
	defer crm.Close()
	app, err := openApplication(filepath.Join(dir, "app.db"))
	if err != nil {
		return err
	}
	_, err = app.Exec(powerSchema + `; PRAGMA wal_checkpoint(FULL)`)
	if err := errors.Join(err, os.Mkdir(filepath.Join(dir, "tenants"), 0o700), platform.ReplaceFileDurably(filepath.Join(dir, FileName), []byte(powerConfig))); err != nil {
		return err
	}
	fmt.Println("installed")
	for round := range 2 {
		if round == 1 {
			close(healthy)
		}
		if err := runServiceRound(dir, crm.URL, app, round); err != nil {
			return err
		}
	}
	return nil
}

// runServiceRound starts the service, and commits until it has deleted rows. It stops the service in round 0,
// and kills it in round 1.
func runServiceRound(dir, crm string, app *sql.DB, round int) error {
	service := exec.Command(os.Args[0], dir)
	service.Env = append(os.Environ(), powerRole+"=service", "CRM="+crm)
	service.Stderr = os.Stderr
	stdout, err := service.StdoutPipe()
	if err != nil {
		return err
	}
	if err := service.Start(); err != nil {
		return err
	}
	defer func() { _ = service.Process.Kill() }()
	ready, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		return err
	}
	token := platform.GeneratedToken(node.DatabasePath(filepath.Join(dir, "data")))
	go func() {
		if events, err := http.Get("http://:" + token + "@" + strings.Fields(ready)[1] + "/events?follow=true&payload=true"); err == nil {
			_, _ = io.Copy(io.Discard, events.Body)
		}
	}()
	for i := range 5 { // no target sends these, so nothing else syncs the log
		time.Sleep(100 * time.Millisecond)
		if _, err := app.Exec(`UPDATE items SET name = ? WHERE id = 2`, fmt.Sprint("item-", round, "-", i)); err != nil {
			return err
		}
	}
	folder := filepath.Join(dir, "tenants", fmt.Sprint("t", round))
	if err := os.Mkdir(folder, 0o700); err != nil {
		return err
	}
	tenant, err := openApplication(filepath.Join(folder, "app.db"))
	if err != nil {
		return err
	}
	defer tenant.Close()
	if _, err := tenant.Exec(powerSchema); err != nil {
		return err
	}
	for i, deadline := 0, time.Now().Add(testkit.Limit); time.Now().Before(deadline); i++ {
		if i < 40 {
			err = errors.Join(place(app, fmt.Sprint("order-", round, "-", i), i%5), place(tenant, fmt.Sprint("tenant-", round, "-", i), i%2))
		}
		var here, there int
		err = errors.Join(err, app.QueryRow(`SELECT count(*) FROM outbox WHERE aggregate_id <> '3'`).Scan(&here), tenant.QueryRow(`SELECT count(*) FROM outbox`).Scan(&there))
		if err != nil {
			return err
		}
		if i < 40 || here > 20 || there > 20 {
			time.Sleep(30 * time.Millisecond)
			continue
		}
		if round == 1 {
			return nil
		}
		return errors.Join(service.Process.Signal(os.Interrupt), service.Wait())
	}
	return errors.New("no rows were deleted")
}

func nameOf(e document.Event) string {
	var payload struct {
		Name  string
		After struct{ Name string }
	}
	_ = json.Unmarshal(e.Payload, &payload)
	return payload.Name + payload.After.Name
}

// sentEvent is an event that has left the service.
type sentEvent struct {
	at       int
	position int64
	id, name string
}

// powerRecord is what the recorded processes have said, and when.
type powerRecord struct {
	installed, ready int
	signed           int // the first webhook
	seen             []sentEvent
	accepted         map[string]int
	secret           string
}

var shownEvent = regexp.MustCompile(`"position":(\d+),"event_id":"(\w+)".*?"name":"((?:order|tenant|item|reminder)-[\d-]+)"`)

func readPowerRecord(t *testing.T, r *testkit.Recording, dir string) powerRecord {
	p := powerRecord{ready: r.Moments(), signed: r.Moments(), accepted: map[string]int{}}
	for _, s := range r.Said {
		name, isAccepted := strings.CutPrefix(strings.TrimSpace(s.Text), "accepted ")
		switch {
		case s.Text == "installed\n":
			p.installed = s.At
		case strings.HasPrefix(s.Text, "ready "):
			p.ready = min(p.ready, s.At)
		case strings.HasPrefix(s.Text, "POST "):
			p.signed = min(p.signed, s.At)
		case isAccepted && p.accepted[name] == 0:
			p.accepted[name] = s.At
		}
		for _, m := range shownEvent.FindAllStringSubmatch(s.Text, -1) {
			position, _ := strconv.ParseInt(m[1], 10, 64)
			p.seen = append(p.seen, sentEvent{s.At, position, m[2], m[3]})
		}
	}
	secret, err := webhook.GeneratedSecret(filepath.Join(dir, "data"), "crm")
	require.NoError(t, err)
	p.secret = secret.Reveal()
	for _, prefix := range []string{"order-0", "order-1", "tenant-0", "tenant-1", "item-0"} {
		require.True(t, slices.ContainsFunc(p.seen, func(s sentEvent) bool { return strings.HasPrefix(s.name, prefix) }), prefix)
	}
	return p
}

// moments returns when to cut the power. They include those at which an event of each kind has first left.
func (p powerRecord) moments(random *rand.Rand, end, n int) []int {
	first := map[string]int{"ready": p.ready, "signed": p.signed}
	for _, s := range slices.Backward(p.seen) {
		first[s.name[:strings.LastIndex(s.name, "-")]] = s.at
	}
	chosen := slices.Collect(maps.Values(first))
	for range n / 2 {
		chosen = append(chosen, p.installed+random.IntN(end-p.installed), p.seen[random.IntN(len(p.seen))].at)
	}
	slices.Sort(chosen)
	return chosen
}

func TestPowerCut(t *testing.T) {
	if err := testkit.CanRecord(); err != nil {
		t.Skip("THE POWER CUT IS NOT TESTED: ", err)
	}
	t.Parallel()

	dir, trace := testkit.RealTempDir(t), filepath.Join(t.TempDir(), "strace")
	env := []string{powerRole + "=application", "GOMAXPROCS=2"}
	require.NoError(t, testkit.Record(trace, errorsOnly{t.Output()}, env, os.Args[0], dir))
	recording, err := testkit.LoadRecording(trace, dir)
	require.NoError(t, err)
	record := readPowerRecord(t, recording, dir)
	require.NoError(t, os.RemoveAll(dir)) // Next to its original, a copy would be paused.

	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	cuts := testkit.Sized(1, 40)
	if *exhaustive {
		cuts = 600
	}

	disk := recording.Disk()
	for _, moment := range record.moments(random, recording.Moments(), cuts) {
		require.NoError(t, disk.Advance(moment))
		for _, loss := range []testkit.Loss{testkit.LoseEverything, testkit.AnyLoss(random)} {
			t.Run(fmt.Sprint(moment, " loses ", loss), func(t *testing.T) {
				dirAfterCut := t.TempDir()
				require.NoError(t, disk.Cut(dirAfterCut, loss, random))

				record.check(t, dirAfterCut, moment)
			})
		}
	}
}

// errorsOnly leaves out what the recorded processes say for the test.
type errorsOnly struct{ io.Writer }

func (w errorsOnly) Write(text []byte) (int, error) {
	if strings.Contains(string(text), ":") {
		return w.Writer.Write(text)
	}
	return len(text), nil
}

// survivingOrders returns the orders that the application's files have, and those that still have a row.
func survivingOrders(t *testing.T, dir string) (orders, rows []string) {
	files, err := filepath.Glob(filepath.Join(dir, "tenants/*/app.db"))
	require.NoError(t, err)
	for _, file := range append(files, filepath.Join(dir, "app.db")) {
		_ = os.Remove(file + "-shm") // it is written through memory
		db, err := sql.Open("sqlite", file)
		require.NoError(t, err)
		names, _ := store.All(t.Context(), db, scanText, `SELECT name FROM orders`) // a new tenant may have no tables yet
		orders = append(orders, names...)
		names, _ = store.All(t.Context(), db, scanText, `SELECT payload ->> 'name' FROM outbox`)
		rows = append(rows, names...)
		require.NoError(t, db.Close())
	}
	return orders, rows
}

func (p powerRecord) check(t *testing.T, dir string, moment int) {
	data := filepath.Join(dir, "data")
	_ = os.Remove(node.DatabasePath(data) + "-shm")
	orders, rows := survivingOrders(t, dir)
	wasAccepted := func(name string) bool { return p.accepted[name] != 0 && p.accepted[name] <= moment }
	for _, name := range orders {
		require.True(t, wasAccepted(name) || slices.Contains(rows, name), "the row of %s is deleted, and it was not delivered", name)
	}
	if p.signed <= moment {
		secret, err := webhook.GeneratedSecret(data, "crm")
		require.NoError(t, err)
		require.Equal(t, p.secret, secret.Reveal())
	}

	// The application changes a captured row before the service is up again.
	app, err := sql.Open("sqlite", filepath.Join(dir, "app.db"))
	require.NoError(t, err)
	_, err = app.Exec(`UPDATE items SET name = 'after the cut' WHERE id = 1`)
	require.NoError(t, errors.Join(err, app.Close()))
	crm := newReceiver(t)
	config := strings.Replace(powerConfig, "env:CRM", crm.url, 1)
	require.NoError(t, os.WriteFile(filepath.Join(dir, FileName), []byte(config), 0o600))
	c, err := Read(filepath.Join(dir, FileName))
	require.NoError(t, err)
	once(t, c)
	found, err := checkLogFile(t.Context(), data)
	require.NoError(t, errors.Join(found, err))

	db, err := store.OpenReader(t.Context(), node.DatabasePath(data))
	require.NoError(t, err)
	defer db.Close()
	for _, s := range p.seen {
		if s.at > moment {
			continue
		}
		hasNoOrder := strings.HasPrefix(s.name, "item") || s.name == "reminder-1"
		require.True(t, hasNoOrder || slices.Contains(orders, s.name), "%s was sent, and its commit is undone", s.name)
		ids, err := store.All(t.Context(), db.Reader(), scanText, `SELECT event_id FROM outbox WHERE position = ?`, s.position)
		require.NoError(t, err)
		require.Equal(t, []string{s.id}, ids, "position %d was shown with %s", s.position, s.name)
	}
	if p.ready <= moment {
		changes, err := store.All(t.Context(), db.Reader(), scanText, `SELECT type FROM outbox WHERE instr(payload, CAST('after the cut' AS BLOB))`)
		require.NoError(t, err)
		require.Equal(t, []string{"items.updated"}, changes)
	}
	sent := map[string]bool{}
	for len(crm.got) > 0 {
		sent[nameOf(<-crm.got)] = true
	}
	require.False(t, wasAccepted("reminder-1") || sent["reminder-1"], "a superseded event has arrived")
	for _, name := range orders {
		require.True(t, wasAccepted(name) || sent[name], "%s never arrives", name)
	}
}
