package intake_test

import (
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// tenantsFixture is a folder of tenants, whose intakes the test runs step by step.
type tenantsFixture struct {
	*intakeFixture
	folder   string
	capacity int
	listErr  error
	tenants  *intake.Tenants // nil while outlog is stopped
}

func newTenantsFixture(t *testing.T) *tenantsFixture {
	f := &tenantsFixture{intakeFixture: newIntakeFixture(t, store.Options{}), folder: t.TempDir(), capacity: 100}
	t.Cleanup(f.stop)
	return f
}

func (f *tenantsFixture) pathOf(name string) string { return filepath.Join(f.folder, name+".db") }
func (f *tenantsFixture) Capacity() int             { return f.capacity }

func (f *tenantsFixture) Files() (map[string]string, error) {
	if f.listErr != nil {
		return map[string]string{}, f.listErr
	}
	return appfile.ParsePattern(f.pathOf("*")).Files(nil)
}

func (f *tenantsFixture) Open(path string) (intake.Source, error) {
	return appfile.New(appfile.Options{Path: path})
}

func (f *tenantsFixture) stop() {
	if f.tenants != nil {
		f.tenants.Close()
	}
	f.tenants = nil
}

func (f *tenantsFixture) start(from string) error {
	f.stop()
	group := intake.NewGroup(f.db, nil)
	f.tenants = intake.NewTenants(f.db, f.log, f, intake.Options{Group: group, From: from})
	if err := f.tenants.Check(f.t.Context()); err != nil {
		return err
	}
	require.NoError(f.t, f.tenants.Begin(f.t.Context()))
	_, err := group.Unlist(f.t.Context(), f.db)
	return err
}

// importTenants starts outlog if it is stopped, imports everything, and returns the state of each tenant.
func (f *tenantsFixture) importTenants() tenantStates {
	if f.tenants == nil {
		require.NoError(f.t, f.start(""))
	}
	f.tenants.Scan(f.t.Context())
	found := tenantStates{}
	for _, in := range f.tenants.Intakes() {
		if in.Drain(f.t.Context()) != nil {
			found[in.Status().Tenant] = intake.Failing
		}
	}
	list, err := intake.ListTenants(f.t.Context(), f.db)
	require.NoError(f.t, err)
	for _, tenant := range list {
		if found[tenant.Name] == "" {
			found[tenant.Name] = tenant.State
		}
	}
	return found
}

type tenantStates = map[string]intake.State

func (f *tenantsFixture) execIn(name, query string, args ...any) {
	db, err := sql.Open("sqlite", "file:"+f.pathOf(name)+"?_pragma=synchronous(0)")
	require.NoError(f.t, err)
	_, err = db.Exec(query, args...)
	require.NoError(f.t, errors.Join(err, db.Close()))
}

func (f *tenantsFixture) create(name string) {
	f.execIn(name, fmt.Sprintf(table, "outbox", ", headers TEXT"))
}

// write commits a row of order 5 that claims to be another tenant's. n is its payload, and decides its time.
func (f *tenantsFixture) write(name string, key any, n int) {
	f.execIn(name, `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at, headers)
		VALUES ('order', 5, 'Placed', ?1, ?2, datetime(1700000000 + ?1, 'unixepoch'), '{"tenant":"other"}')`, n, key)
}

func (f *tenantsFixture) copy(from, to string) {
	content, err := os.ReadFile(f.pathOf(from))
	require.NoError(f.t, errors.Join(err, os.WriteFile(f.pathOf(to), content, 0o600)))
}

func (f *tenantsFixture) rename(from, to string) {
	require.NoError(f.t, os.Rename(f.pathOf(from), f.pathOf(to)))
}

// replace is copy, but the result is another file than the one that had the name.
func (f *tenantsFixture) replace(from, to string) {
	f.copy(from, ".new")
	f.rename(".new", to)
}

func (f *tenantsFixture) delete(name string) { require.NoError(f.t, os.Remove(f.pathOf(name))) }

func (f *tenantsFixture) accept(name string) {
	require.NoError(f.t, intake.AcceptTenants(f.t.Context(), f.db, []string{name}, ""))
}

// loggedEvents returns the tenant and the payload of each event.
func (f *tenantsFixture) loggedEvents() []string {
	require.Empty(f.t, column(f.t, f.db.Reader(), `SELECT aggregate_id FROM outbox WHERE aggregate_id <> (headers ->> 'tenant') || ':5'`))
	return column(f.t, f.db.Reader(), `SELECT coalesce(headers ->> 'tenant', '-') || ' ' || CAST(payload AS TEXT) FROM outbox ORDER BY position`)
}

func uniqueKey(n int) any { return fmt.Sprintf("%032x", n) }

var tenantKeys = map[string]func(int) any{
	"unique":  uniqueKey,
	"integer": func(n int) any { return n },
	"text":    func(n int) any { return fmt.Sprint("order-", n) },
	"none":    func(int) any { return nil },
}

// TestRandomTenants: while files come, go, and are copied, restored and renamed, with outlog running or not,
// each committed row becomes one event of its own tenant, and each file has the state that the ledger says.
func TestRandomTenants(t *testing.T) {
	seed := testkit.Seed(t)
	for kind, key := range testkit.SampleOf(tenantKeys) {
		t.Run(kind, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, uint64(len(kind))))
			h := &tenantHistory{tenantsFixture: newTenantsFixture(t), key: key, want: tenantStates{}}

			for step := range testkit.Sized(30, 600) {
				h.randomChange(random, step)

				require.Equal(t, h.want, h.importTenants(), "step %d", step)
				require.ElementsMatch(t, h.ledger, h.loggedEvents(), "step %d", step)
			}
		})
	}
}

// tenantHistory changes the tenants' files, and records what outlog must make of them.
type tenantHistory struct {
	*tenantsFixture
	key    func(n int) any // the event_id of the nth row
	want   tenantStates
	ledger []string // the tenant and payload of each committed row
}

// commitRow commits the same new row in each tenant's file.
func (h *tenantHistory) commitRow(tenants ...string) {
	n := len(h.ledger)
	for _, name := range tenants {
		h.write(name, h.key(n), n)
		h.ledger = append(h.ledger, fmt.Sprint(name, " ", n))
	}
}

// randomChange picks two tenants, and rolls a die to choose among the changes that their states allow.
func (h *tenantHistory) randomChange(random *rand.Rand, step int) {
	const tenantCount, stepsPerStop = 6, 4
	const absent intake.State = ""
	if random.IntN(stepsPerStop) == 0 {
		h.stop()
	}
	name, other := fmt.Sprint("t", random.IntN(tenantCount)), fmt.Sprint("t", random.IntN(tenantCount))
	state, otherState := h.want[name], h.want[other]

	switch roll := random.IntN(6); {
	case state == absent && roll == 0:
		// A file appears that has no outbox table yet.
		h.execIn(name, `CREATE TABLE orders (id)`)
		h.want[name] = intake.Waiting

	case state == absent && roll < 4 && otherState == intake.Following:
		// A new tenant's file overwrites that of another tenant, which is then restored.
		h.create(name)
		h.importTenants()
		h.stop()
		h.commitRow(name)
		h.commitRow(name)
		h.copy(other, ".saved")
		if roll == 1 {
			h.replace(name, other)
		} else {
			h.copy(name, other)
		}
		require.Equal(h.t, intake.Copy, h.importTenants()[other], "step %d", step)
		h.rename(".saved", other)
		h.want[name] = intake.Following

	case state == intake.Copy, state == intake.Waiting && roll < 2:
		// A file that was never imported is deleted, and leaves no trace.
		h.delete(name)
		delete(h.want, name)

	case state == intake.Missing && roll < 4:
		// The operator removes a tenant whose file is gone.
		require.NoError(h.t, intake.RemoveTenants(h.t.Context(), h.db, []string{name}, ""))
		delete(h.want, name)

	case state != intake.Following:
		// The tenant gets an outbox. In all later cases it already has one.
		h.create(name)
		h.commitRow(name)
		h.commitRow(name)
		h.want[name] = intake.Following

	case roll == 0:
		h.delete(name)
		h.want[name] = intake.Missing

	case roll == 1:
		// The file is replaced by a copy of itself.
		h.replace(name, name)

	case otherState == absent && roll == 2 && platform.FileID(h.folder) != "":
		h.rename(name, other)
		delete(h.want, name)
		h.want[other] = intake.Following
		h.commitRow(other)

	case otherState == absent, otherState == intake.Copy:
		// The file is copied to another name, under which it must not be imported.
		if roll == 3 { // the copy then has no row that was imported before
			h.stop()
			h.execIn(name, `DELETE FROM outbox`)
		}
		h.commitRow(name)
		h.copy(name, other)
		h.want[other] = intake.Copy

	case otherState == intake.Following && other != name:
		// An equal row in two files does not make one a copy of the other.
		h.commitRow(name, other)
	}
}

// TestOverwrittenTenant: rows that outlog first sees in two files go to the tenant whose file continues.
func TestOverwrittenTenant(t *testing.T) {
	if platform.FileID(t.TempDir()) == "" {
		t.Skip("files have no identity here")
	}
	for name, c := range map[string]struct {
		earlier   []string // the tenant of each row that was imported before
		overwrite func(f *tenantsFixture, from, to string)
	}{
		"in place by an empty tenant":   {[]string{"a", "a", "a"}, (*tenantsFixture).copy},
		"in place by an emptied tenant": {[]string{"b"}, (*tenantsFixture).copy},
		"in place, both with rows":      {[]string{"a", "b", "b"}, (*tenantsFixture).copy},
		"replaced, both empty":          {nil, func(f *tenantsFixture, from, to string) { f.copy(from, ".older"); f.rename(".older", to) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTenantsFixture(t)
			f.create(".older")
			f.create("a")
			f.create("b")
			for n, tenant := range c.earlier {
				f.write(tenant, uniqueKey(n), n)
			}
			f.importTenants()
			f.stop()
			want := append(f.loggedEvents(), "b 9")
			f.write("b", uniqueKey(9), 9)
			f.execIn("b", `DELETE FROM outbox WHERE event_id <> ?`, uniqueKey(9))
			c.overwrite(f, "b", "a")
			require.Equal(t, tenantStates{"a": intake.Copy, "b": intake.Following}, f.importTenants())
			require.Equal(t, want, f.loggedEvents())
		})
	}
}

// TestNameKeepsItsTenant: a file that is moved aside for another one is held, and nothing is sent twice.
func TestNameKeepsItsTenant(t *testing.T) {
	f := newTenantsFixture(t)
	f.create("a")
	f.copy("a", ".backup")
	f.create("b")
	f.write("a", uniqueKey(1), 1)
	f.write("b", uniqueKey(2), 2)
	f.importTenants()
	for _, state := range []intake.State{intake.Copy, intake.Following} { // swapped, and swapped back
		f.rename("a", ".aside")
		f.rename("b", "a")
		f.rename(".aside", "b")
		require.Equal(t, tenantStates{"a": state, "b": state}, f.importTenants())
	}
	f.rename("a", "z")
	f.copy(".backup", "a")
	f.write("a", uniqueKey(3), 3)
	f.write("z", uniqueKey(4), 4)
	require.Equal(t, intake.Copy, f.importTenants()["z"])
	f.execIn("z", `DELETE FROM outbox WHERE id = 1`)
	f.importTenants()
	require.ElementsMatch(t, []string{"a 1", "b 2", "a 3", "z 4"}, f.loggedEvents())
}

// TestTenantsFromOneTemplate: files that began empty are no copies, however equal their rows are.
func TestTenantsFromOneTemplate(t *testing.T) {
	f := newTenantsFixture(t)
	f.create("a")
	f.copy("a", "b")
	f.importTenants()
	f.stop()
	for n := range 2 {
		f.write("a", n, n)
		f.write("b", n, n)
	}
	require.Equal(t, tenantStates{"a": intake.Following, "b": intake.Following}, f.importTenants())
	require.ElementsMatch(t, []string{"a 0", "a 1", "b 0", "b 1"}, f.loggedEvents())
}

// TestCopyAtFirstStart: the longer name is the copy even if its file is older, whatever --from says, and
// it stays one when the original's rows are forgotten.
func TestCopyAtFirstStart(t *testing.T) {
	for from, want := range map[string][]string{intake.Beginning: {"a 1", "a 2"}, intake.Now: {"a 2"}} {
		f := newTenantsFixture(t)
		f.create("a.bak")
		f.write("a.bak", uniqueKey(1), 1)
		f.create("b") // this takes long enough for the clock of files to advance
		f.copy("a.bak", "a")
		require.NoError(t, f.start(from))
		f.write("a", uniqueKey(2), 2)
		f.importTenants()
		f.stop()
		f.execInLog(`DELETE FROM intake_imported`)
		require.Equal(t, intake.Copy, f.importTenants()["a.bak"])
		require.Equal(t, want, f.loggedEvents())
	}
}

func TestResolvingAHeldCopy(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(*tenantsFixture)
		want []string
	}{
		"accepted":                      {func(f *tenantsFixture) { f.accept("b") }, []string{"a 1", "b 1", "b 2"}},
		"accepted without its original": {func(f *tenantsFixture) { f.delete("a"); f.accept("b") }, []string{"a 1", "b 2"}},
		"copied rows deleted":           {func(f *tenantsFixture) { f.execIn("b", `DELETE FROM outbox WHERE id = 1`) }, []string{"a 1", "b 2"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTenantsFixture(t)
			f.create("a")
			f.create("b")
			f.write("a", uniqueKey(1), 1)
			f.importTenants()
			f.copy("a", "b")
			f.write("b", uniqueKey(2), 2)
			require.Equal(t, intake.Copy, f.importTenants()["b"])
			require.ErrorContains(t, intake.RemoveTenants(t.Context(), f.db, []string{"b"}, ""), "still has its file")
			c.do(f)
			require.Equal(t, []intake.State{intake.Following}, slices.Compact(slices.Collect(maps.Values(f.importTenants()))))
			require.Equal(t, c.want, f.loggedEvents())
		})
	}
}

// TestHalfCopiedTenant: a damaged file stops neither the start nor the others, and is judged once it is whole.
func TestHalfCopiedTenant(t *testing.T) {
	f := newTenantsFixture(t)
	f.create("b")
	f.write("b", uniqueKey(1), 1)
	f.copy("b", "a")
	require.NoError(t, os.Truncate(f.pathOf("a"), 8192))
	require.Equal(t, tenantStates{"a": intake.Failing, "b": intake.Following}, f.importTenants())
	f.copy("b", "a")
	require.Equal(t, intake.Copy, f.importTenants()["a"])
	require.Equal(t, []string{"b 1"}, f.loggedEvents())
}

// TestTenantCreatedAgain: a later customer's row is an event even if an earlier one had its key and its content.
func TestTenantCreatedAgain(t *testing.T) {
	f := newTenantsFixture(t)
	for _, day := range []string{"2024-01-01 00:00:00", "2024-01-02 00:00:00"} {
		f.create("a")
		f.write("a", "welcome", 1)
		f.execIn("a", `UPDATE outbox SET created_at = ?`, day)
		f.importTenants()
		f.delete("a")
	}
	require.Equal(t, []string{"a 1", "a 1"}, f.loggedEvents())
}

// TestFromAppliesToFirstTenants: only the first start asks where to begin, or skips rows.
func TestFromAppliesToFirstTenants(t *testing.T) {
	f := newTenantsFixture(t)
	fill := func(name string) {
		f.create(name)
		f.execIn(name, `WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 150) INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', 5, 'Placed', i FROM n`)
	}
	fill("a")
	require.ErrorIs(t, f.start(""), intake.ErrFrom)
	require.NoError(t, f.start(intake.Now))
	for i, from := range []string{intake.Now, ""} {
		fill(fmt.Sprint("b", i))
		require.NoError(t, f.start(from))
		f.importTenants()
		require.Len(t, f.loggedEvents(), 150*(i+1))
	}
}

// TestListBecomesPattern: a file keeps its cursor in both directions.
func TestListBecomesPattern(t *testing.T) {
	for _, key := range tenantKeys {
		f := newTenantsFixture(t)
		listed := func() {
			f.reopen(appfile.Options{Path: f.pathOf("a")}, intake.Options{})
			require.NoError(t, f.intake.Drain(t.Context()))
		}
		f.create("a")
		f.write("a", key(1), 1)
		listed()
		f.write("a", key(2), 2)
		require.Equal(t, tenantStates{"a": intake.Following}, f.importTenants())
		f.stop()
		f.write("a", key(3), 3)
		listed()
		require.Equal(t, []string{"5", "a:5", "5"}, column(t, f.db.Reader(), `SELECT aggregate_id FROM outbox ORDER BY position`))
	}
}

// TestMoreTenantsThanDescriptors: the rest is reported, and read once there is room.
func TestMoreTenantsThanDescriptors(t *testing.T) {
	f := newTenantsFixture(t)
	f.capacity = 1
	f.create("a")
	f.create("b")
	require.Equal(t, tenantStates{"a": intake.Following}, f.importTenants())
	_, trouble := f.tenants.LastScan()
	require.ErrorContains(t, trouble, "1 of 2 files are not read")
	f.delete("a")
	require.Equal(t, intake.Following, f.importTenants()["b"])
}

// TestClosedTenantStaysClosedAfterAFailedListing: the operator was told that the file can be deleted.
func TestClosedTenantStaysClosedAfterAFailedListing(t *testing.T) {
	f := newTenantsFixture(t)
	f.create("acme")
	f.write("acme", 1, 1)
	require.Equal(t, tenantStates{"acme": intake.Following}, f.importTenants())

	closed := make(chan error, 1)
	go func() { closed <- intake.CloseTenants(t.Context(), f.db, []string{"acme"}, "has left") }()
	for len(closed) == 0 {
		f.tenants.Scan(t.Context())
	}
	require.NoError(t, <-closed)

	f.listErr = os.ErrPermission
	f.importTenants()
	require.NoError(t, f.start(""))

	f.listErr = nil
	require.Empty(t, f.importTenants())
}

func TestClosingAnUnreadTenantNamesTheCause(t *testing.T) {
	f := newTenantsFixture(t)
	f.capacity = 0
	f.create("acme")
	f.write("acme", 1, 1)
	require.Empty(t, f.importTenants())

	closed := make(chan error, 1)
	go func() { closed <- intake.CloseTenants(t.Context(), f.db, []string{"acme"}, "has left") }()
	for len(closed) == 0 {
		f.tenants.Scan(t.Context())
	}
	require.ErrorContains(t, <-closed, "the limit of open files is too low")
}
