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
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
	"outlog/store"
)

// house is a folder of tenants, whose intakes are led step by step.
type house struct {
	*rig
	folder   string
	capacity int
	listErr  error
	tenants  *intake.Tenants // nil while outlog is stopped
}

func newHouse(t *testing.T) *house {
	h := &house{rig: newRig(t, store.Options{}), folder: t.TempDir(), capacity: 100}
	t.Cleanup(h.stop)
	return h
}

func (h *house) pathOf(name string) string { return filepath.Join(h.folder, name+".db") }
func (h *house) Capacity() int             { return h.capacity }

func (h *house) Files() (map[string]string, error) {
	if h.listErr != nil {
		return map[string]string{}, h.listErr
	}
	return appfile.ParsePattern(h.pathOf("*")).Files(nil)
}

func (h *house) Open(path string) (intake.Source, error) {
	return appfile.New(appfile.Options{Path: path})
}

func (h *house) stop() {
	if h.tenants != nil {
		h.tenants.Close()
	}
	h.tenants = nil
}

func (h *house) start(from string) error {
	h.stop()
	group := intake.NewGroup(h.db, nil)
	h.tenants = intake.NewTenants(h.db, h.log, h, intake.Options{Group: group, From: from})
	if err := h.tenants.Check(h.t.Context()); err != nil {
		return err
	}
	require.NoError(h.t, h.tenants.Begin(h.t.Context()))
	_, err := group.Unlist(h.t.Context(), h.db)
	return err
}

// settle starts outlog if it is stopped, imports everything, and returns the state of each tenant.
func (h *house) settle() states {
	if h.tenants == nil {
		require.NoError(h.t, h.start(""))
	}
	h.tenants.Scan(h.t.Context())
	found := states{}
	for _, in := range h.tenants.Intakes() {
		if in.Drain(h.t.Context()) != nil {
			found[in.Status().Tenant] = intake.Failing
		}
	}
	list, err := intake.ListTenants(h.t.Context(), h.db)
	require.NoError(h.t, err)
	for _, tenant := range list {
		if found[tenant.Name] == "" {
			found[tenant.Name] = tenant.State
		}
	}
	return found
}

type states = map[string]intake.State

func (h *house) run(name, query string, args ...any) {
	db, err := sql.Open("sqlite", "file:"+h.pathOf(name)+"?_pragma=synchronous(0)")
	require.NoError(h.t, err)
	_, err = db.Exec(query, args...)
	require.NoError(h.t, errors.Join(err, db.Close()))
}

func (h *house) create(name string) { h.run(name, fmt.Sprintf(table, "outbox", ", headers TEXT")) }

// write commits a row of order 5 that claims to be another tenant's. n is its payload, and decides its time.
func (h *house) write(name string, key any, n int) {
	h.run(name, `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at, headers)
		VALUES ('order', 5, 'Placed', ?1, ?2, datetime(1700000000 + ?1, 'unixepoch'), '{"tenant":"other"}')`, n, key)
}

func (h *house) copy(from, to string) {
	content, err := os.ReadFile(h.pathOf(from))
	require.NoError(h.t, errors.Join(err, os.WriteFile(h.pathOf(to), content, 0o600)))
}

func (h *house) rename(from, to string) {
	require.NoError(h.t, os.Rename(h.pathOf(from), h.pathOf(to)))
}

// replace is copy, but the result is another file than the one that had the name.
func (h *house) replace(from, to string) {
	h.copy(from, ".new")
	h.rename(".new", to)
}

func (h *house) delete(name string) { require.NoError(h.t, os.Remove(h.pathOf(name))) }

func (h *house) accept(name string) {
	require.NoError(h.t, intake.AcceptTenants(h.t.Context(), h.db, []string{name}, ""))
}

// logged returns the tenant and the payload of each event.
func (h *house) logged() []string {
	require.Empty(h.t, column(h.t, h.db.Reader(), `SELECT aggregate_id FROM outbox WHERE aggregate_id <> (headers ->> 'tenant') || ':5'`))
	return column(h.t, h.db.Reader(), `SELECT coalesce(headers ->> 'tenant', '-') || ' ' || CAST(payload AS TEXT) FROM outbox ORDER BY position`)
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
	for kind, key := range tenantKeys {
		t.Run(kind, func(t *testing.T) {
			h, random := newHouse(t), rand.New(rand.NewPCG(seed, uint64(len(kind))))
			want := states{}
			var ledger []string
			write := func(names ...string) { // the same row in each
				n := len(ledger)
				for _, name := range names {
					h.write(name, key(n), n)
					ledger = append(ledger, fmt.Sprint(name, " ", n))
				}
			}
			for step := range testkit.Sized(30, 600) {
				if random.IntN(4) == 0 {
					h.stop()
				}
				name, other := fmt.Sprint("t", random.IntN(6)), fmt.Sprint("t", random.IntN(6))
				switch state, choice := want[name], random.IntN(6); {
				case state == "" && choice == 0:
					h.run(name, `CREATE TABLE orders (id)`)
					want[name] = intake.Waiting
				case state == "" && choice < 4 && want[other] == intake.Following: // its first rows also overwrite another tenant
					h.create(name)
					h.settle()
					h.stop()
					write(name)
					write(name)
					h.copy(other, ".saved")
					if choice == 1 {
						h.replace(name, other)
					} else {
						h.copy(name, other)
					}
					require.Equal(t, intake.Copy, h.settle()[other], "step %d", step)
					h.rename(".saved", other)
					want[name] = intake.Following
				case state == intake.Copy, state == intake.Waiting && choice < 2:
					h.delete(name)
					delete(want, name)
				case state == intake.Missing && choice < 4:
					require.NoError(t, intake.RemoveTenants(t.Context(), h.db, []string{name}, ""))
					delete(want, name)
				case state != intake.Following:
					h.create(name)
					write(name)
					write(name)
					want[name] = intake.Following
				case choice == 0:
					h.delete(name)
					want[name] = intake.Missing
				case choice == 1:
					h.replace(name, name)
				case want[other] == "" && choice == 2 && platform.FileID(h.folder) != "":
					h.rename(name, other)
					delete(want, name)
					want[other] = intake.Following
					write(other)
				case want[other] == "", want[other] == intake.Copy:
					if choice == 3 { // the copy then has no row that was imported before
						h.stop()
						h.run(name, `DELETE FROM outbox`)
					}
					write(name)
					h.copy(name, other)
					want[other] = intake.Copy
				case want[other] == intake.Following && other != name:
					write(name, other)
				}
				require.Equal(t, want, h.settle(), "step %d", step)
				require.ElementsMatch(t, ledger, h.logged(), "step %d", step)
			}
		})
	}
}

// TestOverwrittenTenant: rows that outlog first sees in two files go to the tenant whose file continues.
func TestOverwrittenTenant(t *testing.T) {
	if platform.FileID(t.TempDir()) == "" {
		t.Skip("files have no identity here")
	}
	for name, c := range map[string]struct {
		earlier   []string // the tenant of each row that was imported before
		overwrite func(h *house, from, to string)
	}{
		"in place by an empty tenant":   {[]string{"a", "a", "a"}, (*house).copy},
		"in place by an emptied tenant": {[]string{"b"}, (*house).copy},
		"in place, both with rows":      {[]string{"a", "b", "b"}, (*house).copy},
		"replaced, both empty":          {nil, func(h *house, from, to string) { h.copy(from, ".older"); h.rename(".older", to) }},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHouse(t)
			h.create(".older")
			h.create("a")
			h.create("b")
			for n, tenant := range c.earlier {
				h.write(tenant, uniqueKey(n), n)
			}
			h.settle()
			h.stop()
			want := append(h.logged(), "b 9")
			h.write("b", uniqueKey(9), 9)
			h.run("b", `DELETE FROM outbox WHERE event_id <> ?`, uniqueKey(9))
			c.overwrite(h, "b", "a")
			require.Equal(t, states{"a": intake.Copy, "b": intake.Following}, h.settle())
			require.Equal(t, want, h.logged())
		})
	}
}

// TestNameKeepsItsTenant: a file that is moved aside for another one is held, and nothing is sent twice.
func TestNameKeepsItsTenant(t *testing.T) {
	h := newHouse(t)
	h.create("a")
	h.copy("a", ".backup")
	h.create("b")
	h.write("a", uniqueKey(1), 1)
	h.write("b", uniqueKey(2), 2)
	h.settle()
	for _, state := range []intake.State{intake.Copy, intake.Following} { // swapped, and swapped back
		h.rename("a", ".aside")
		h.rename("b", "a")
		h.rename(".aside", "b")
		require.Equal(t, states{"a": state, "b": state}, h.settle())
	}
	h.rename("a", "z")
	h.copy(".backup", "a")
	h.write("a", uniqueKey(3), 3)
	h.write("z", uniqueKey(4), 4)
	require.Equal(t, intake.Copy, h.settle()["z"])
	h.run("z", `DELETE FROM outbox WHERE id = 1`)
	h.settle()
	require.ElementsMatch(t, []string{"a 1", "b 2", "a 3", "z 4"}, h.logged())
}

// TestTenantsFromOneTemplate: files that began empty are no copies, however equal their rows are.
func TestTenantsFromOneTemplate(t *testing.T) {
	h := newHouse(t)
	h.create("a")
	h.copy("a", "b")
	h.settle()
	h.stop()
	for n := range 2 {
		h.write("a", n, n)
		h.write("b", n, n)
	}
	require.Equal(t, states{"a": intake.Following, "b": intake.Following}, h.settle())
	require.ElementsMatch(t, []string{"a 0", "a 1", "b 0", "b 1"}, h.logged())
}

// TestCopyAtFirstStart: the longer name is the copy even if its file is older, whatever --from says, and
// it stays one when the original's rows are forgotten.
func TestCopyAtFirstStart(t *testing.T) {
	for from, want := range map[string][]string{intake.Beginning: {"a 1", "a 2"}, intake.Now: {"a 2"}} {
		h := newHouse(t)
		h.create("a.bak")
		h.write("a.bak", uniqueKey(1), 1)
		h.create("b") // this takes long enough for the clock of files to advance
		h.copy("a.bak", "a")
		require.NoError(t, h.start(from))
		h.write("a", uniqueKey(2), 2)
		h.settle()
		h.stop()
		h.update(`DELETE FROM intake_imported`)
		require.Equal(t, intake.Copy, h.settle()["a.bak"])
		require.Equal(t, want, h.logged())
	}
}

func TestResolvingAHeldCopy(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(*house)
		want []string
	}{
		"accepted":                      {func(h *house) { h.accept("b") }, []string{"a 1", "b 1", "b 2"}},
		"accepted without its original": {func(h *house) { h.delete("a"); h.accept("b") }, []string{"a 1", "b 2"}},
		"copied rows deleted":           {func(h *house) { h.run("b", `DELETE FROM outbox WHERE id = 1`) }, []string{"a 1", "b 2"}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHouse(t)
			h.create("a")
			h.create("b")
			h.write("a", uniqueKey(1), 1)
			h.settle()
			h.copy("a", "b")
			h.write("b", uniqueKey(2), 2)
			require.Equal(t, intake.Copy, h.settle()["b"])
			require.ErrorContains(t, intake.RemoveTenants(t.Context(), h.db, []string{"b"}, ""), "still has its file")
			c.do(h)
			require.Equal(t, []intake.State{intake.Following}, slices.Compact(slices.Collect(maps.Values(h.settle()))))
			require.Equal(t, c.want, h.logged())
		})
	}
}

// TestHalfCopiedTenant: a damaged file stops neither the start nor the others, and is judged once it is whole.
func TestHalfCopiedTenant(t *testing.T) {
	h := newHouse(t)
	h.create("b")
	h.write("b", uniqueKey(1), 1)
	h.copy("b", "a")
	require.NoError(t, os.Truncate(h.pathOf("a"), 8192))
	require.Equal(t, states{"a": intake.Failing, "b": intake.Following}, h.settle())
	h.copy("b", "a")
	require.Equal(t, intake.Copy, h.settle()["a"])
	require.Equal(t, []string{"b 1"}, h.logged())
}

// TestTenantCreatedAgain: a later customer's row is an event even if an earlier one had its key and its content.
func TestTenantCreatedAgain(t *testing.T) {
	h := newHouse(t)
	for _, day := range []string{"2024-01-01 00:00:00", "2024-01-02 00:00:00"} {
		h.create("a")
		h.write("a", "welcome", 1)
		h.run("a", `UPDATE outbox SET created_at = ?`, day)
		h.settle()
		h.delete("a")
	}
	require.Equal(t, []string{"a 1", "a 1"}, h.logged())
}

// TestFromAppliesToFirstTenants: only the first start asks where to begin, or skips rows.
func TestFromAppliesToFirstTenants(t *testing.T) {
	h := newHouse(t)
	fill := func(name string) {
		h.create(name)
		h.run(name, `WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 150) INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', 5, 'Placed', i FROM n`)
	}
	fill("a")
	require.ErrorIs(t, h.start(""), intake.ErrFrom)
	require.NoError(t, h.start(intake.Now))
	for i, from := range []string{intake.Now, ""} {
		fill(fmt.Sprint("b", i))
		require.NoError(t, h.start(from))
		h.settle()
		require.Len(t, h.logged(), 150*(i+1))
	}
}

// TestListBecomesPattern: a file keeps its cursor in both directions.
func TestListBecomesPattern(t *testing.T) {
	for _, key := range tenantKeys {
		h := newHouse(t)
		listed := func() {
			h.reopen(appfile.Options{Path: h.pathOf("a")}, intake.Options{})
			require.NoError(t, h.in.Drain(t.Context()))
		}
		h.create("a")
		h.write("a", key(1), 1)
		listed()
		h.write("a", key(2), 2)
		require.Equal(t, states{"a": intake.Following}, h.settle())
		h.stop()
		h.write("a", key(3), 3)
		listed()
		require.Equal(t, []string{"5", "a:5", "5"}, column(t, h.db.Reader(), `SELECT aggregate_id FROM outbox ORDER BY position`))
	}
}

// TestMoreTenantsThanDescriptors: the rest is reported, and read once there is room.
func TestMoreTenantsThanDescriptors(t *testing.T) {
	h := newHouse(t)
	h.capacity = 1
	h.create("a")
	h.create("b")
	require.Equal(t, states{"a": intake.Following}, h.settle())
	_, trouble := h.tenants.LastScan()
	require.ErrorContains(t, trouble, "1 of 2 files are not read")
	h.delete("a")
	require.Equal(t, intake.Following, h.settle()["b"])
}

// TestClosedTenantStaysClosedAfterAFailedListing: the operator was told that the file can be deleted.
func TestClosedTenantStaysClosedAfterAFailedListing(t *testing.T) {
	h := newHouse(t)
	h.create("acme")
	h.write("acme", 1, 1)
	require.Equal(t, states{"acme": intake.Following}, h.settle())

	closed := make(chan error, 1)
	go func() { closed <- intake.CloseTenants(t.Context(), h.db, []string{"acme"}, "has left") }()
	for len(closed) == 0 {
		h.tenants.Scan(t.Context())
	}
	require.NoError(t, <-closed)

	h.listErr = os.ErrPermission
	h.settle()
	require.NoError(t, h.start(""))

	h.listErr = nil
	require.Empty(t, h.settle())
}

func TestClosingAnUnreadTenantNamesTheCause(t *testing.T) {
	h := newHouse(t)
	h.capacity = 0
	h.create("acme")
	h.write("acme", 1, 1)
	require.Empty(t, h.settle())

	closed := make(chan error, 1)
	go func() { closed <- intake.CloseTenants(t.Context(), h.db, []string{"acme"}, "has left") }()
	for len(closed) == 0 {
		h.tenants.Scan(t.Context())
	}
	require.ErrorContains(t, <-closed, "the limit of open files is too low")
}
