package standalone_test

import (
	"context"
	"database/sql"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	_ "modernc.org/sqlite" // driver "sqlite", to damage databases past our own code

	"outlog/examples/orders"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/standalone"
	"outlog/outbox"
	"outlog/store"
)

// programs are on the PATH of the tests.
var programs = map[string]func(){
	"outlog": func() { os.Exit(standalone.Main(os.Args[1:], os.Stdout, os.Stderr)) },
}

func TestMain(m *testing.M) {
	testscript.Main(m, programs)
}

// TestScripts runs testdata/*.txtar, which also document the commands.
func TestScripts(t *testing.T) {
	runScripts(t, "testdata", func(env *testscript.Env) error {
		env.Setenv("OUTLOG_LOG_FORMAT", "text")
		return nil
	})
}

// A name of testscript's own, such as stop or kill, would never be called.
var scriptCommands = map[string]func(*testscript.TestScript, bool, []string){
	"append": scriptAppend,
	"call":   scriptCall,
	"crash":  scriptCrash,
	"end":    scriptEnd,
	"exits":  scriptExits,
	"hold":   scriptHold,
	"http":   scriptHTTP,
	"id":     scriptID,
	"mode":   scriptMode,
	"murder": scriptMurder,
	"needs":  scriptNeeds,
	"serve":  scriptServe,
	"sql":    scriptSQL,
	"until":  scriptUntil,
}

// requireArguments fails the script when a command is used wrongly.
func requireArguments(ts *testscript.TestScript, neg, ok bool, usage string) {
	if neg || !ok {
		ts.Fatalf("usage: %s", usage)
	}
}

// scriptNeeds skips the script unless all the programs are installed.
func scriptNeeds(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) > 0, "needs PROGRAM...")
	testkit.NeedsPrograms(ts.Value(testKey).(testing.TB), args...)
}

// scriptAppend puts an event into the log of a directory, which it makes if it
// is not there.
func scriptAppend(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) == 4, "append DIR TYPE/ID EVENT-TYPE PAYLOAD")
	dir := ts.MkAbs(args[0])
	ts.Check(os.MkdirAll(dir, 0o700))
	ctx := context.Background()
	db, err := store.Open(ctx, store.Options{Path: filepath.Join(dir, "outlog.db"), Logger: slog.New(slog.DiscardHandler),
		Migrations: []store.Migrations{orders.Migrations()}})
	ts.Check(err)
	log, err := outbox.Open(ctx, db)
	ts.Check(err)
	aggregateType, id, _ := strings.Cut(args[1], "/")
	ts.Check(db.Update(ctx, func(tx *store.Tx) error {
		_, err := log.Append(ctx, tx, outbox.Event{AggregateType: aggregateType, AggregateID: id, Type: args[2],
			Payload: []byte(args[3]), Headers: map[string]string{"correlation_id": "c1"}})
		return err
	}))
	ts.Check(db.Close())
}

// scriptID puts the id of the event at a position into $ID.
func scriptID(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) == 2, "id DIR POSITION")
	db, err := store.OpenReader(context.Background(), filepath.Join(ts.MkAbs(args[0]), "outlog.db"))
	ts.Check(err)
	var id string
	err = db.Reader().QueryRow(`SELECT event_id FROM outbox WHERE position = ?`, args[1]).Scan(&id)
	ts.Check(errors.Join(err, db.Close()))
	ts.Setenv("ID", id)
}

// scriptHold owns a directory until the script ends.
func scriptHold(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) == 1, "hold DIR")
	l, err := platform.Own(filepath.Join(ts.MkAbs(args[0]), "outlog.db"))
	ts.Check(err)
	ts.Check(l.SetAddress("127.0.0.1:4711"))
	ts.Defer(func() { ts.Check(l.Release()) })
}

// scriptMode checks the permission bits of a file.
func scriptMode(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) == 2, "mode OCTAL FILE")
	st, err := os.Stat(ts.MkAbs(args[1]))
	ts.Check(err)
	if got := strconv.FormatUint(uint64(st.Mode()&fs.ModePerm), 8); got != args[0] {
		ts.Fatalf("%s has mode %s, want %s", args[1], got, args[0])
	}
}

// scriptMurder kills the owner of a directory that is being tortured, after the
// first fault.
func scriptMurder(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) == 1, "murder DIR")
	dir := ts.MkAbs(args[0])
	for began := time.Now(); time.Since(began) < testkit.Limit; time.Sleep(time.Millisecond) {
		log, _ := os.ReadFile(filepath.Join(dir, "torture.log"))
		owner, owned, err := platform.OwnerOf(filepath.Join(dir, "outlog.db"))
		if err != nil || !owned || owner.PID == 0 || !strings.Contains(string(log), "orders are accepted") {
			continue
		}
		p, err := os.FindProcess(owner.PID)
		ts.Check(err)
		ts.Check(p.Kill())
		return
	}
	ts.Fatalf("%s has no owner", dir)
}

// scriptSQL changes a database directly, bypassing the service.
func scriptSQL(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) == 2, "sql DIR|FILE.db STATEMENTS")
	path := ts.MkAbs(args[0])
	if filepath.Ext(path) != ".db" {
		path = filepath.Join(path, "outlog.db")
	}
	db, err := sql.Open("sqlite", path+"?_pragma=busy_timeout(60000)") // a service may be writing
	ts.Check(err)
	_, err = db.Exec(args[1])
	ts.Check(errors.Join(err, db.Close()))
}
