package standalone

import (
	"bytes"
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"outlog/examples/orders"
	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/health"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// directoryUse says what a command does with its directory.
type directoryUse int

const (
	nothing  directoryUse = iota // it has none
	settled                      // one that is there, and it is the database of outlog
	makes                        // it makes one that is not there
	fillsNew                     // it takes only an empty one
	replaces                     // it puts a copy in the place of what is there, even if that is unfit
)

// sample is how a command is called in these tests: as in real life, with a
// directory added.
type sample struct {
	needs directoryUse
	forms []string // its arguments: all of them are good ones
	wrong []string // more arguments, which are wrong in whatever directory
	// unknown are arguments that name what is in no directory.
	unknown []string
	// asks: it must be the owner, or ask it.
	asks bool
	// finds: it prints on stdout what is wrong with a database or its owner.
	finds bool
	// live: it succeeds only with a real service, which its own test has.
	live bool
}

const (
	sampleID  = "01ARZ3NDEKTSV4RRFFQ69G5FAV"
	unknownID = "01ARZ3NDEKTSV4RRFFQ69G5FAW"
)

// samples are all commands: TestSamplesAreAllCommands.
var samples = map[string]sample{
	"serve":     {needs: makes, asks: true, forms: []string{"--http 127.0.0.1:0"}, wrong: []string{"--synchronous off", "--drain-timeout soon"}},
	"init":      {needs: nothing, forms: []string{"", "--for rails", "app.db"}, wrong: []string{"--capture", "app.db --capture --for rails", "--for hibernate", "app.db surplus", "app.db --crontab", "--user shop"}},
	"run":       {needs: makes, asks: true, forms: []string{"--http 127.0.0.1:0"}, wrong: []string{"--from yesterday", "surplus", "--once -- true"}},
	"check":     {needs: nothing, forms: []string{"--file shop.yaml"}, wrong: []string{"surplus"}},
	"send-test": {needs: nothing, forms: []string{"mail --file shop.yaml"}, wrong: []string{"", "mail surplus"}},
	"secret":    {needs: nothing, forms: []string{"crm --file shop.yaml"}, wrong: []string{"", "crm surplus"}},
	"demo":      {needs: fillsNew, forms: []string{""}, wrong: []string{"--orders 0", "--kills -1"}},
	"torture":   {needs: fillsNew, forms: []string{""}, wrong: []string{"--for 1ms"}},
	"bench":     {needs: fillsNew, forms: []string{"", "--quick"}, wrong: []string{"--only nonsense", "--check no-such-file"}},
	"verify":    {needs: settled, asks: true, forms: []string{"", "--stream"}, wrong: []string{"--stream --no-stream"}},
	"status":    {needs: settled, forms: []string{"", "--watch"}, wrong: []string{"surplus"}},
	"events": {needs: settled, forms: []string{"", "--follow", "--id " + sampleID}, unknown: []string{"--id " + unknownID},
		wrong: []string{"--limit -1", "--limit many", "--aggregate order", "--since soon", "--after -1"}},
	"explain":        {needs: settled, forms: []string{sampleID, "1", "parcel/0"}, unknown: []string{unknownID, "4", "parcel/9"}, wrong: []string{sampleID + " surplus"}},
	"history":        {needs: settled, forms: []string{"", "--limit 1"}, wrong: []string{"--limit -1"}},
	"targets list":   {needs: settled, forms: []string{""}, wrong: []string{"surplus"}},
	"targets reset":  {needs: settled, forms: []string{"old --to now --no-wait"}, unknown: []string{"nobody --to now"}, wrong: []string{"", "old", "old --to soon"}},
	"targets remove": {needs: settled, forms: []string{"old"}, unknown: []string{"nobody"}, wrong: []string{"", "old surplus"}},
	"deliveries": {needs: settled, forms: []string{"", "--group", "--target old --state dead --type Parcel* --since 2020-01-01"}, unknown: []string{"--target nobody", "--group --target nobody"},
		wrong: []string{"--limit -1", "--state lost", "--status bad", "--since soon", "--group --state waiting"}},
	"retry": {needs: settled, forms: []string{"--all", "--target old", sampleID}, unknown: []string{unknownID, "--target nobody"}, wrong: []string{"", "--all --target old", "--all --payload -"}},
	"discard": {needs: settled, forms: []string{"--target old --reason broken", sampleID + " --reason broken"}, unknown: []string{unknownID + " --reason broken", "--target nobody --reason broken"},
		wrong: []string{"--target old", "--reason broken"}},
	"cancel": {needs: settled, forms: []string{sampleID + " --target old"}, unknown: []string{unknownID + " --target old", sampleID + " --target nobody"},
		wrong: []string{"", sampleID + " surplus"}},
	"resend": {needs: settled, forms: []string{"--target old " + sampleID, "--target old --since 1h"}, unknown: []string{"--target nobody " + sampleID, "--target old " + unknownID},
		wrong: []string{sampleID, "--target old", "--target old --since 1h " + sampleID, "--target old --until 1h " + sampleID}},
	"pause":          {needs: settled, forms: []string{"old"}, unknown: []string{"nobody"}, wrong: []string{"", "old surplus"}},
	"resume":         {needs: settled, forms: []string{"old"}, unknown: []string{"nobody"}, wrong: []string{"", "old surplus"}},
	"reconcile":      {needs: settled, asks: true, forms: []string{"", "--dry-run"}, wrong: []string{"surplus"}},
	"identity keep":  {needs: settled, forms: []string{""}, wrong: []string{"surplus"}},
	"identity new":   {needs: settled, asks: true, forms: []string{""}, wrong: []string{"surplus"}},
	"prune":          {needs: settled, forms: []string{"--through 1", "--older-than 1h --dry-run"}, wrong: []string{"", "--through -1", "--through 1 --archive-format zip"}},
	"sites list":     {needs: settled, forms: []string{""}, wrong: []string{"surplus"}},
	"sites show":     {needs: settled, forms: []string{"shop-042"}, unknown: []string{"shop-043"}, wrong: []string{""}},
	"sites add":      {needs: settled, forms: []string{"shop-050 --url wss://hq.example:8443"}, wrong: []string{""}},
	"sites revoke":   {needs: settled, forms: []string{"shop-042"}, unknown: []string{"shop-043"}, wrong: []string{""}},
	"sites dismiss":  {needs: settled, forms: []string{"shop-042"}, unknown: []string{"shop-043"}, wrong: []string{""}},
	"sites confirm":  {needs: settled, forms: []string{""}, wrong: []string{"shop-042"}},
	"sites split":    {needs: settled, forms: []string{"shop-042 A --as shop-050"}, unknown: []string{"shop-042 B --as shop-050", "shop-043 A --as shop-050"}, wrong: []string{"", "shop-042 A"}},
	"sites export":   {needs: settled, forms: []string{"shop-042"}, unknown: []string{"shop-043"}, wrong: []string{""}},
	"sites import":   {needs: settled, forms: []string{"shop-042.site"}, wrong: []string{"", "no-such-file"}},
	"intake list":    {needs: settled, forms: []string{""}, wrong: []string{"surplus"}},
	"capture list":   {needs: settled, forms: []string{""}, wrong: []string{"surplus"}},
	"capture accept": {needs: settled, forms: []string{"tasks"}, unknown: []string{"nothing"}, wrong: []string{""}},
	"capture resend": {needs: settled, forms: []string{"tasks"}, unknown: []string{"nothing"}, wrong: []string{""}},
	"capture remove": {needs: settled, forms: []string{"notes"}, unknown: []string{"nothing"}, wrong: []string{""}},
	"tenants list":   {needs: settled, forms: []string{""}, wrong: []string{"surplus"}},
	"tenants accept": {needs: settled, forms: []string{"clone"}, unknown: []string{"nobody"}, wrong: []string{""}},
	"tenants close":  {needs: settled, live: true, forms: []string{"clone"}, wrong: []string{""}},
	"tenants remove": {needs: settled, forms: []string{"clone"}, unknown: []string{"nobody"}, wrong: []string{""}},
	"reload":         {needs: settled, live: true, forms: []string{""}, wrong: []string{"surplus"}},
	"clear":          {needs: settled, live: true, forms: []string{"--yes"}, wrong: []string{"surplus"}},
	"recover":        {needs: settled, forms: []string{"", "--yes"}, wrong: []string{"surplus"}},
	"trim":           {needs: settled, forms: []string{""}, wrong: []string{"surplus"}},
	"backup":         {needs: settled, forms: []string{"copy"}, wrong: []string{"", "copy surplus"}},
	"config":         {needs: nothing, forms: []string{"", "--file shop.yaml"}, wrong: []string{"--synchronous off"}},
	"doctor":         {needs: settled, finds: true, forms: []string{""}, wrong: []string{"--synchronous off"}},
	"schema check":   {needs: nothing, forms: []string{"old.json new.json"}, wrong: []string{"", "old.json", "old.json no-such-file"}},
	"completion":     {needs: nothing, forms: []string{"bash", "zsh", "fish"}, wrong: []string{"", "csh"}},
	"man":            {needs: nothing, forms: []string{"pages"}, wrong: []string{""}},
	"version":        {needs: nothing, forms: []string{""}, wrong: []string{"surplus"}},

	"restore":              {needs: replaces, live: true, forms: []string{"copy --yes"}, wrong: []string{"", "copy surplus", "copy --app both"}},
	"run-now":              {needs: settled, live: true, forms: []string{"invoices"}, unknown: []string{"nobody"}, wrong: []string{""}},
	"subscriptions accept": {needs: settled, live: true, forms: []string{"orders"}, unknown: []string{"nobody"}, wrong: []string{"", "orders --sequence last"}},
	"subscriptions remove": {needs: settled, live: true, forms: []string{"orders"}, unknown: []string{"nobody"}, wrong: []string{""}},
}

// lines are a command's lines with these arguments.
func (s sample) lines(command string, args []string) (lines []string) {
	for _, a := range args {
		line := command + " " + a
		if s.needs != nothing {
			line += " --dir data"
		}
		lines = append(lines, line)
	}
	return lines
}

// TestSamplesAreAllCommands: none is forgotten, and none is called wrongly.
func TestSamplesAreAllCommands(t *testing.T) {
	parser := Program().Parser(cli.Output{Out: io.Discard, Err: io.Discard})
	var have, want []string
	for _, leaf := range parser.Model.Leaves(false) {
		hasScript := slices.Contains([]string{"test-requests", "test-response", "help-settings"}, leaf.Name)
		if !hasScript {
			want = append(want, cli.CommandName(leaf))
		}
	}
	for name := range samples {
		have = append(have, name)
	}
	require.ElementsMatch(t, want, have)
}

// TestExamples: --help shows each command in use, and the parser takes what it
// shows.
func TestExamples(t *testing.T) {
	testkit.OnlyWhole(t)
	enterWorkingDir(t, nil)
	leaves := Program().Parser(cli.Output{Out: io.Discard, Err: io.Discard}).Model.Leaves(true)
	require.Len(t, cli.Examples, len(leaves))
	for _, leaf := range leaves {
		command := cli.CommandName(leaf)
		help := call(t, t.Context(), command+" --help")
		require.Zero(t, help.status, command)
		require.NotEmpty(t, cli.Examples[command], command)
		for _, example := range cli.Examples[command] {
			require.Contains(t, help.stdout, "\n    "+example+"\n", command)
			line := regexp.MustCompile(`outlog [^)]*`).FindString(example)
			args := strings.Fields(line)[1:]
			parsed, err := Program().Parser(cli.Output{Out: io.Discard, Err: io.Discard}).Parse(args)
			require.NoError(t, err, example)
			require.Equal(t, command, cli.CommandName(parsed.Selected()))
		}
	}
}

// enterWorkingDir makes a working directory with what samples name, and the directory data
// in it if it is given one.
func enterWorkingDir(t *testing.T, data func(dir string)) {
	t.Chdir(t.TempDir())
	for _, file := range []string{"old.json", "new.json"} {
		require.NoError(t, os.WriteFile(file, []byte(`{"type": "object"}`), 0o600))
	}
	require.NoError(t, os.WriteFile("shop-042.site", []byte(`{"end":true}`), 0o600))
	require.NoError(t, os.WriteFile("shop.yaml", []byte("dir: events\ndeliver: { mail: { command: [outlog, version] }, crm: { webhook: https://crm.example/hook } }\n"), 0o600))
	if data != nil {
		require.NoError(t, os.Mkdir("data", 0o700))
		data("data")
	}
}

// createSettledDir makes a data directory with three events, of which one is dead at the
// consumer old, a site, shop-042, a tenant that is held as a copy, and the captured tables tasks and notes.
func createSettledDir(t *testing.T, dir string) {
	database, err := settledDatabase()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(node.DatabasePath(dir), database, 0o600))
}

var settledDatabase = sync.OnceValues(func() ([]byte, error) {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "outlog-settled-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	n, err := node.Open(ctx, node.Options{Dir: dir, NoBroker: true, Migrations: []store.Migrations{orders.Migrations(), intake.Migrations, headquarters.Migrations}})
	if err != nil {
		return nil, err
	}
	err = n.Update(ctx, func(tx *store.Tx) error {
		if err := health.AppendHistory(ctx, tx, tx.Now(), "stopped", ""); err != nil {
			return err
		}
		for i, id := range []string{sampleID, "", ""} {
			if _, err := n.Append(ctx, tx, outbox.Event{ID: id, AggregateType: "parcel", AggregateID: fmt.Sprint(i), Type: "ParcelSent", Data: i}); err != nil {
				return err
			}
		}
		_, err := tx.ExecContext(ctx, `INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at, resendable) VALUES ('old', 1, 0, '[]', 0, 0, 1);
			INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, attempts, last_error, failed_at, parked_at)
			VALUES ('old', '`+sampleID+`', 1, 'parcel', '0', 'dead', 1, 'no such street', 0, 0);
			INSERT INTO fleet_logs (site, name, log_id, host, first_seq, last_seq, began_at, seen_at) VALUES ('shop-042', 'A', 'A', 'till', 1, 1, 0, 0);
			INSERT INTO fleet_tokens (site, hash, changed_at, revision) VALUES ('shop-042', zeroblob(32), 0, 1);
			INSERT INTO intake_sources (id, name, number, key, updated_at) VALUES (1, 'clone.db', 0, '', 0);
			INSERT INTO intake_tenants (source, tenant, copied_row) VALUES (1, 'clone', 1);
			INSERT INTO capture_tables (name, event_name, listed, held) VALUES ('tasks', 'task', 1, 100), ('notes', 'note', 0, 0);
			INSERT INTO outlog_schedules VALUES ('invoices', '@daily', 'UTC', 1, 0, 0, '', 0, '[]', 0, NULL, '[]', '[]')`)
		return err
	})
	if err = errors.Join(err, n.Close()); err != nil {
		return nil, err
	}
	return os.ReadFile(node.DatabasePath(dir))
})

// commandResult is the outcome of a command.
type commandResult struct {
	status         int
	stdout, stderr string
}

// call runs a command line. One that does not end fails the test.
func call(t *testing.T, ctx context.Context, line string) commandResult {
	var out, errs bytes.Buffer
	ended := make(chan int, 1)
	go func() { ended <- run(ctx, strings.Fields(line), cli.Output{Out: &out, Err: &errs}) }()
	select {
	case status := <-ended:
		if strings.Contains(line, " --dir data") {
			for _, hint := range regexp.MustCompile("`outlog [a-z][^`]*`").FindAllString(out.String()+errs.String(), -1) {
				require.Regexp(t, " --dir | --help", hint, "%s: it must work when it is pasted", line)
			}
		}
		return commandResult{status, out.String(), errs.String()}
	case <-time.After(testkit.Limit):
		t.Fatalf("`outlog %s` does not end", line)
		return commandResult{}
	}
}

// requireRefused checks that a command line ends with a status, in one line on stderr
// that says what to do, and leaves the working directory as it is.
func requireRefused(t *testing.T, status int, line, hint string) {
	t.Helper()
	before := workingDirContents(t)
	c := call(t, t.Context(), line)
	require.Equal(t, status, c.status, "%s: %s%s", line, c.stdout, c.stderr)
	require.Empty(t, c.stdout, line)
	require.Regexp(t, hint, c.stderr, line)
	require.Regexp(t, `(\A|\n)outlog: .*\n\z`, c.stderr, "%s: the last line is the error", line)
	if status != cli.ExitUsage {
		require.Equal(t, 1, strings.Count(c.stderr, "\n"), "%s: %s", line, c.stderr)
	}
	require.Equal(t, before, workingDirContents(t), "%s must change nothing", line)
}

// requireFinding checks that a command finds a symptom, and leaves the working directory
// as it is.
func requireFinding(t *testing.T, line, symptom string) {
	t.Helper()
	before := workingDirContents(t)
	c := call(t, t.Context(), line)
	require.Equal(t, cli.ExitFailed, c.status, line)
	require.Contains(t, c.stdout, symptom, line)
	require.Empty(t, c.stderr, line)
	require.Equal(t, before, workingDirContents(t), "%s must change nothing", line)
}

// workingDirContents returns everything in the working directory.
func workingDirContents(t *testing.T) map[string]string {
	all := map[string]string{}
	require.NoError(t, filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			all[path] = "directory"
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		text, err := os.ReadFile(path)
		all[path] = fmt.Sprintf("%v %x", info.Mode(), sha256.Sum256(text))
		return err
	}))
	return all
}

// unfit lists invalid data directories, each with the hint that commands give for it.
var unfit = map[string]struct {
	make  func(t *testing.T, dir string)
	hint  string
	makes bool // serve takes it
}{
	"missing": {nil, "`outlog run --dir data` creates one, and --dir selects another directory", true},
	"empty":   {func(*testing.T, string) {}, "`outlog run --dir data` creates one, and --dir selects another directory", true},
	"a file": {func(t *testing.T, dir string) {
		require.NoError(t, errors.Join(os.Remove(dir), os.WriteFile(dir, []byte("data"), 0o600)))
	}, "not an outlog database: .*; use another|not a directory; (--dir selects another directory|name the application's file with --db)", false},
	"no database": {func(t *testing.T, dir string) {
		require.NoError(t, os.WriteFile(node.DatabasePath(dir), []byte(strings.Repeat("this is no database\n", 100)), 0o600))
	}, "not an outlog database: .*; use another", false},
	"empty file": {func(t *testing.T, dir string) {
		require.NoError(t, os.WriteFile(node.DatabasePath(dir), nil, 0o600))
	}, "not an outlog database: .*; use another", true},
	"a directory instead of the file": {func(t *testing.T, dir string) {
		require.NoError(t, os.Mkdir(node.DatabasePath(dir), 0o700))
	}, "not an outlog database: .*; use another", false},
	"foreign": {func(t *testing.T, dir string) {
		execSQL(t, dir, `CREATE TABLE outbox (id INTEGER PRIMARY KEY, message TEXT)`)
	}, "not an outlog database: .*; use another", false},
	"truncated": {func(t *testing.T, dir string) {
		createSettledDir(t, dir)
		require.NoError(t, os.Truncate(node.DatabasePath(dir), 3*4096))
	}, "run `outlog recover.*docs/reference/recovery.md|may hold a program's own data; .*restore a backup", false},
	"newer": {func(t *testing.T, dir string) {
		createSettledDir(t, dir)
		execSQL(t, dir, `INSERT INTO outlog_migrations (version_id, is_applied) VALUES (999, 1)`)
	}, "use the newer program or restore a backup", false},
}

// execSQL runs SQL on a database directly.
func execSQL(t *testing.T, dir, statements string) {
	db, err := sql.Open("sqlite", node.DatabasePath(dir))
	require.NoError(t, err)
	_, err = db.Exec(statements)
	require.NoError(t, errors.Join(err, db.Close()))
}

// TestCommandsRefuseInvalidDirectories: each command refuses each of them.
func TestCommandsRefuseInvalidDirectories(t *testing.T) {
	for _, name := range testkit.Sample(slices.Sorted(maps.Keys(unfit))) {
		t.Run(name, func(t *testing.T) {
			u := unfit[name]
			if u.make == nil {
				enterWorkingDir(t, nil)
			} else {
				enterWorkingDir(t, func(dir string) { u.make(t, dir) })
			}
			for command, s := range samples {
				forms := s.forms
				if name != "missing" && name != "foreign" {
					forms = forms[:1] // what is in the way is met at the same place
				}
				for _, line := range s.lines(command, forms) {
					switch {
					case s.finds && name == "truncated":
						requireFinding(t, line, health.SymptomDamaged)
					case s.needs == settled || s.needs == makes && !u.makes:
						requireRefused(t, cli.ExitFailed, line, u.hint)
						if name == "missing" {
							requireRefused(t, cli.ExitFailed, line+" --json", u.hint)
						}
					case s.needs == fillsNew && name != "missing" && name != "empty":
						requireRefused(t, cli.ExitFailed, line, "give "+command+" a directory of its own|--dir selects another directory")
					}
				}
			}
		})
	}
}

// TestCommandsWithUnresponsiveOwner: if the owner does not answer, commands that need the ownership or
// the owner's answer fail, and none disturbs it.
func TestCommandsWithUnresponsiveOwner(t *testing.T) {
	testkit.OnlyWhole(t)
	for address, o := range map[string]struct{ hint, symptom string }{
		"":            {`pid \d+.*; (end|stop) it`, health.SymptomDirectoryLocked},
		"127.0.0.1:1": {`does not answer: .*; look at its log|pid \d+(, http://127.0.0.1:1|\) would keep the old id).*; stop it`, health.SymptomNotResponding},
	} {
		for command, s := range testkit.SampleOf(samples) {
			if s.needs != settled && s.needs != makes || s.live {
				continue
			}
			enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
			if command == "verify" || command == "reconcile" { // Without a stream, they do not need the owner.
				registerRelay(t, "data")
			}
			l, err := platform.Own(node.DatabasePath("data"))
			require.NoError(t, err)
			require.NoError(t, l.SetAddress(address))
			for _, line := range s.lines(command, s.forms[:1]) {
				switch {
				case s.finds:
					requireFinding(t, line, o.symptom)
				case s.asks:
					requireRefused(t, cli.ExitFailed, line, o.hint)
				default:
					require.Zero(t, call(t, t.Context(), line).status, line)
				}
			}
			_, owned, err := platform.OwnerOf(node.DatabasePath("data"))
			require.NoError(t, err)
			require.True(t, owned, command)
			require.NoError(t, l.Release())
		}
	}
}

func registerRelay(t *testing.T, dir string) {
	n, err := node.Open(t.Context(), node.Options{Dir: dir})
	require.NoError(t, err)
	require.NoError(t, n.Close())
}

// TestCommandsUsedWrongly: status 2, before anything is made.
func TestCommandsUsedWrongly(t *testing.T) {
	enterWorkingDir(t, nil)
	for command, s := range testkit.SampleOf(samples) {
		requireRefused(t, cli.ExitUsage, s.lines(command, s.forms)[0]+" --nonsense", "unknown flag --nonsense")
		for _, line := range s.lines(command, s.wrong) {
			requireRefused(t, cli.ExitUsage, line, "Usage: outlog "+command)
		}
	}
}

// TestCommandsReportUnknownNames: an event, an aggregate or a consumer that is not
// there is an error which says where to look.
func TestCommandsReportUnknownNames(t *testing.T) {
	enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
	for command, s := range samples {
		for _, line := range s.lines(command, s.unknown) {
			requireRefused(t, cli.ExitFailed, line, "no such .*; `outlog .*` ")
		}
	}
}

// TestCommandsSpeakJSON: with --json each document is a line, and there is nothing
// else on stdout, nor on stderr.
func TestCommandsSpeakJSON(t *testing.T) {
	for _, leaf := range Program().Parser(cli.Output{Out: io.Discard, Err: io.Discard}).Model.Leaves(false) {
		command := cli.CommandName(leaf)
		s, ok := samples[command]
		if !ok {
			continue
		}
		if !slices.ContainsFunc(leaf.Flags, func(f *kong.Flag) bool { return f.Name == "json" }) {
			require.Contains(t, []string{"serve", "run", "restore", "init", "completion", "man"}, command,
				"serve and run print JSON anyway; restore advises a person; the others write for other programs")
			continue
		}
		if s.needs == fillsNew || s.live {
			continue // they take long: testdata/demo.txtar, torture.txtar, and TestBenchSpeaksJSON
		}
		for _, line := range s.lines(command, s.forms) {
			if strings.Contains(line, "--watch") || strings.Contains(line, "--follow") {
				continue // they do not end
			}
			enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
			c := call(t, t.Context(), line+" --json")
			require.Equal(t, c.status, map[bool]int{true: cli.ExitFailed}[s.finds], "%s: %s%s", line, c.stdout, c.stderr)
			require.Empty(t, c.stderr, line)
			require.NotEmpty(t, c.stdout, line)
			for document := range strings.Lines(c.stdout) {
				var d map[string]any
				require.NoError(t, json.Unmarshal([]byte(document), &d), "%s: %s", line, document)
			}
		}
	}
}

// run runs a command line as the outlog binary does, without its effects on the process.
func run(ctx context.Context, args []string, out cli.Output) int {
	return Program().Execute(ctx, args, out)
}
