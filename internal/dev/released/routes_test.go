package released

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/node"
	"outlog/store"
)

// heldEvents lists a log's dead letters as "CONSUMER NAME CAUSE".
const heldEvents = `
	SELECT trim(k.consumer || ' ' || (CAST(o.payload AS TEXT) ->> 'name') || ' ' || k.set_aside)
	FROM outlog_parked k JOIN outbox o USING (event_id)
	WHERE k.state = 'dead'
	ORDER BY 1`

func queryTexts(t T, q store.Querier, query string, args ...any) []string {
	scan := func(rows *sql.Rows, text *string) error { return rows.Scan(text) }
	texts, err := store.All(context.Background(), q, scan, query, args...)
	require.NoError(t, err)
	return texts
}

func readHeld(in Installation) []string {
	db := in.Open(logFile)
	defer db.Close()
	return queryTexts(in.T, db, heldEvents)
}

// upgradedProgram runs releases of today's code on the directory "routes".
type upgradedProgram struct {
	*testing.T
	dir           string
	node          *node.Node
	stop          func()
	handledBefore int
}

func newUpgradedProgram(t *testing.T, version string) *upgradedProgram {
	return &upgradedProgram{T: t, dir: unpack(t, version, "routes"), stop: func() {}}
}

func (p *upgradedProgram) release(consumers ...Consumer) {
	p.stop()
	p.node, p.stop = run(p.T, node.Options{Dir: p.dir}, func(o node.Options) (*node.Node, error) {
		n, err := OpenRelease(p.Context(), o, consumers, nil /* fail */)
		if err == nil {
			p.handledBefore = query[int](p.T, n, `SELECT max(n) FROM handled`)
		}
		return n, err
	})
}

func (p *upgradedProgram) texts(query string, args ...any) []string {
	return queryTexts(p, p.node.Store().Reader(), query, args...)
}

// requireEventually waits until a query returns some texts.
func (p *upgradedProgram) requireEventually(query string, want ...string) {
	require.EventuallyWithT(p, func(c *assert.CollectT) { assert.Equal(c, want, p.texts(query)) }, testkit.Limit, 10*time.Millisecond)
}

// handled returns what the current release has handled, as "CONSUMER NAME".
func (p *upgradedProgram) handled() []string {
	return p.texts(`SELECT consumer || ' ' || name FROM handled WHERE n > ? ORDER BY consumer, n`, p.handledBefore)
}

// drain returns the error for a consumer that waits. It leaves the reminder for next year alone.
func (p *upgradedProgram) drain() error {
	ctx, cancel := context.WithTimeout(p.Context(), testkit.Limit)
	defer cancel()
	return p.node.Engine().DrainScope(ctx, private.DrainScope{DueBefore: time.Now().Add(time.Second)})
}

func TestRoutesSurviveTheUpgrade(t *testing.T) {
	last := RouteReleases[len(RouteReleases)-1]
	shop, email, billing := last[0], last[1], last[2]

	eachVersionWith(t, "routes", func(t *testing.T, version string) {
		p := newUpgradedProgram(t, version)

		p.release(last...)
		require.ErrorContains(t, p.drain(), "billing is new, and waits because it would repeat events that invoices has finished")
		require.Empty(t, p.handled())
		wantHeld := []string{"shop aside-1 route removed", "shop dead-1", "shop gap-1 route absent", "shop overtaken-1 route removed"}
		if !hasTimers(version) {
			wantHeld = append(wantHeld, "shop reminder-1 route removed")
		}
		require.Equal(t, wantHeld, p.texts(heldEvents))

		// The removed route and the missing consumer return, and the one that waits gets its former name.
		shop.Types = []string{"Placed", "Refunded", "Shipped"}
		billing.Formerly = "invoices"
		p.release(shop, email, billing, Consumer{Name: "archive", Types: []string{"Archived"}})
		require.NoError(t, p.drain())
		require.Equal(t, []string{"archive backlog-1", "billing waiting-1", "shop aside-1"}, p.handled())
		require.Equal(t, []string{
			"shop absent-1 route absent", "shop dead-1", "shop gap-1 route absent", "shop overtaken-1 overtaken",
		}, p.texts(heldEvents))
	})
}

// TestUpgradeDropsColumnsNextToABrokenView: SQLite checks all views of the application when it drops a column.
func TestUpgradeDropsColumnsNextToABrokenView(t *testing.T) {
	testkit.OnlyInCI(t)
	eachVersionWith(t, "routes", func(t *testing.T, version string) {
		p := newUpgradedProgram(t, version)
		Installation{T: t, Dir: p.dir}.Exec("outlog.db", `CREATE VIEW report AS SELECT total FROM dropped_table`)

		p.release(RouteReleases[0]...)

		require.Empty(t, p.texts(`SELECT name FROM pragma_table_info('outlog_consumers') WHERE name LIKE 'retired%'`))
		require.Equal(t, []string{"report"}, p.texts(`SELECT name FROM sqlite_schema WHERE name = 'report'`))
	})
}

func TestRouteThatWasRemovedBeforeTheUpgradeMoves(t *testing.T) {
	testkit.OnlyInCI(t)
	last := RouteReleases[len(RouteReleases)-1]
	const awaitingTimers = `SELECT consumer FROM outlog_parked WHERE consumer <> 'relay' AND ` + parked.AwaitsTimer
	const takingTimers = `SELECT consumer FROM outlog_timer_readers WHERE has_route AND NOT is_skipped`

	refunds := Consumer{Name: "refunds", Formerly: "shop", Types: []string{"Refunded"}}

	eachVersionWith(t, "routes", func(t *testing.T, version string) {
		p := newUpgradedProgram(t, version)

		p.release(last[0], last[1], refunds)

		require.NoError(t, p.drain())
		require.Equal(t, []string{"refunds aside-1", "refunds overtaken-1"}, p.handled())
		require.Equal(t, []string{"refunds absent-1 route absent", "refunds dead-1", "shop gap-1 route absent"}, p.texts(heldEvents))
		require.Equal(t, []string{"refunds"}, p.texts(ifTimers(version, takingTimers, awaitingTimers)), "the reminder has moved")
	})
}

func TestTypesSurviveTheUpgrade(t *testing.T) {
	eachVersionWith(t, "types", func(t *testing.T, version string) {
		receiver := NewReceiver(t, nil /* failures */)
		in := currentInstallation(t, unpack(t, version, "types")).Sending(receiver)
		stayInPlace(t, in)
		if hasTimers(version) {
			keepRemindersPending(in)
		}
		runOnce := func(config string) (arrived []string) {
			before := len(receiver.Arrivals())
			in.Write("outlog.yaml", config)
			in.Try("run", "--once") // Its status says that there are dead letters.
			for _, a := range receiver.Arrivals()[before:] {
				arrived = append(arrived, a.Target+" "+a.Name())
			}
			return arrived
		}
		unchanged := TypeReleases[len(TypeReleases)-1]

		require.Empty(t, runOnce(unchanged))
		require.ElementsMatch(t, append(
			ifTimers(version, nil, []string{"crm moved-1 route removed", "crm reminder-1 route removed"}),
			"crm aside-1 route removed", "crm dead-1", "crm gap-1 route absent", "crm overtaken-1 route removed", "crm untaken-1 route absent",
		), readHeld(in))
		status, _ := in.Try("status")
		require.Contains(t, status, "audit is no longer configured, and keeps 1 waiting event")

		in.Do("resume audit")
		returned := TypesConfig("crm: Placed, Refunded, Shipped, Welcomed", "bulk: Invoiced", "picky: Offered, Reminded", "audit: Audited")
		require.ElementsMatch(t, []string{"crm aside-1", "audit backlog-1"}, runOnce(returned))
		require.ElementsMatch(t, append(
			ifTimers(version, nil, []string{"crm moved-1 route removed"}),
			"crm absent-1 route absent", "crm dead-1", "crm gap-1 route absent", "crm overtaken-1 overtaken", "crm untaken-1 route absent",
		), readHeld(in))
		in.Do("verify")
	})
}

func TestFormerlyAfterAnEarlierChangeOfTypes(t *testing.T) {
	testkit.OnlyInCI(t)
	const notMoved = "picky takes over no events of type Reminded from crm"
	const beginAfterTheChange = `
		UPDATE outlog_consumers SET start_position = (SELECT retired ->> 'Reminded' FROM outlog_consumers WHERE name = 'crm')
		WHERE name = 'picky'`

	check := func(change string) string {
		in := currentInstallation(t, unpack(t, lastWithoutTimers, "types")).Sending(NewReceiver(t, nil /* failures */))
		in.Exec(logFile, change)
		in.migrateRunLog()
		in.Write("outlog.yaml", TypesConfig("crm: Placed, Shipped, Welcomed", "bulk: Invoiced", "picky formerly crm: Offered, Reminded"))
		return in.Do("check")
	}

	require.Contains(t, check(`SELECT 1`), notMoved, "both may have had the type at once")
	require.NotContains(t, check(beginAfterTheChange), notMoved)
}
