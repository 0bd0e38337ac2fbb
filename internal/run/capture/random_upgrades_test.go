package capture

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
)

// upgradeHistory is a table whose columns are renamed, dropped and added. Its values are 0 and 1, so that
// they often agree by chance. The ledger follows each column by a number that renames do not change.
type upgradeHistory struct {
	*captureFixture
	random  *rand.Rand
	counter int
	names   map[int]string
	table   map[string]map[int]string // each row's values
	told    map[string]map[int]string // what receivers believe
	updated map[string]bool
}

// runUpgrades migrates the table while outlog is stopped, with a true, missing, outdated or mistyped
// renamed, and interrupts the scans. No change may be lost, and a true renamed must leave no doubt.
func runUpgrades(t *testing.T, random *rand.Rand) {
	u := &upgradeHistory{captureFixture: newCaptureFixture(t, peopleTable(40), alter("DROP name")), random: random, names: map[int]string{}, table: map[string]map[int]string{}}
	for id := range 40 {
		u.table[fmt.Sprint(id+1)] = map[int]string{}
	}
	for range 4 {
		u.add()
	}
	u.spec = Spec{Table: "t", Columns: u.columns(), Existing: Skip}
	u.start()
	for range 25 {
		u.told, u.updated = map[string]map[int]string{}, map[string]bool{}
		for id, row := range u.table {
			u.told[id] = maps.Clone(row)
		}
		exact := u.migrate()
		if random.IntN(3) == 0 { // the next migration comes before the scan has ended
			u.attempt()
			u.migrate()
			exact = false
		}
		edited := u.outdatedRows()
		announced, arrived := u.stopAndCheck().Updates, u.attempt()+u.attempt()
		u.refuse = nil
		u.open()
		arrived += u.receive(u.scan())
		require.Empty(t, u.outdatedRows(), "the last events do not match the table")
		require.EqualValues(t, announced, arrived)
		if exact {
			require.Equal(t, edited, slices.Sorted(maps.Keys(u.updated)))
		}
	}
}

func (u *upgradeHistory) columns() []string { return slices.Sorted(maps.Values(u.names)) }

func (u *upgradeHistory) newName() string {
	u.counter++
	return fmt.Sprint("c", u.counter)
}

func (u *upgradeHistory) add() {
	name := u.newName()
	u.exec(alter("ADD " + name + " DEFAULT 1"))
	u.names[u.counter] = name
	for _, row := range u.table {
		row[u.counter] = "1"
	}
}

// migrate changes columns, rows and the configuration. It reports whether only edited rows may get an update.
func (u *upgradeHistory) migrate() (exact bool) {
	order := slices.Sorted(maps.Keys(u.names))
	u.random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	old, truth := maps.Clone(u.names), renames{}
	rename := func(column int, name string) {
		u.exec(alter("RENAME " + u.names[column] + " TO " + name))
		u.names[column], truth[old[column]] = name, name
	}
	for _, column := range order[:u.random.IntN(3)] {
		rename(column, u.newName())
	}
	// A chain takes the name that the first column had, and a swap gives it the other's in return.
	reuses := len(truth) == 1 && u.random.IntN(2) == 0 && u.spec.Renamed[old[order[1]]] == "" && u.spec.Renamed[old[order[0]]] == ""
	if reuses {
		if rename(order[1], old[order[0]]); u.random.IntN(2) == 0 {
			rename(order[0], old[order[1]])
		}
	}
	if len(truth) == 0 || u.random.IntN(2) == 0 {
		u.exec(alter("DROP " + old[order[3]]))
		delete(u.names, order[3])
		if u.add(); len(truth) == 0 && isExplicitlyEmpty(u.spec.Renamed) {
			truth[old[order[3]]] = ""
		}
	}
	for range 30 {
		id, column := fmt.Sprint(1+u.random.IntN(40)), slices.Sorted(maps.Keys(u.names))[u.random.IntN(4)]
		u.table[id][column] = fmt.Sprint(u.random.IntN(2))
		u.exec(fmt.Sprintf(`UPDATE t SET %s = %s WHERE id = %s`, u.names[column], u.table[id][column], id))
	}
	u.spec.Columns = u.columns()
	switch choice := u.random.IntN(6); {
	case reuses || choice < 3:
		u.spec.Renamed = truth
		return !reuses
	case choice == 3:
		u.spec.Renamed = nil
	case choice == 4:
		u.spec.Renamed = renames{"typo": u.names[order[0]], strings.ToUpper(old[order[1]]): u.names[order[1]]}
	}
	return false
}

// attempt starts, is probably killed during the scan, and returns the number of events.
func (u *upgradeHistory) attempt() int {
	u.refuse = func() error {
		if u.random.IntN(3) == 0 {
			return errors.New("the process was killed")
		}
		return nil
	}
	u.open()
	if s := u.runRound(); s.State != capturestate.Watching {
		require.Contains(u.t, s.Reason, "killed")
	}
	return u.receive(u.events())
}

func (u *upgradeHistory) receive(events []event) int {
	for _, e := range events {
		require.True(u.t, e.kind == kindUpdated && len(e.Changed) > 0, e.payload)
		for column, name := range u.names {
			require.Equal(u.t, u.table[e.id][column], string(e.After[name]), e.payload)
			if told, ok := u.told[e.id][column]; ok && told != u.table[e.id][column] {
				require.Contains(u.t, e.Changed, name)
			}
			u.told[e.id][column] = u.table[e.id][column]
		}
		u.updated[e.id] = true
	}
	return len(events)
}

// outdatedRows returns the rows of which receivers have an outdated value.
func (u *upgradeHistory) outdatedRows() (ids []string) {
	for id, row := range u.told {
		for column := range u.names {
			if told, ok := row[column]; ok && told != u.table[id][column] {
				ids = append(ids, id)
				break
			}
		}
	}
	slices.Sort(ids)
	return ids
}
