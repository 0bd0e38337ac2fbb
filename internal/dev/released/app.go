// Package released records the compatibility promises of released versions, and
// tests the current code against them.
//
// testdata has a directory for each released version, with its data directories as *.tar.gz. The latest also has
// what it promises to programs and scripts:
//
//	programs.txtar  its example programs and the Go of its manual; the module ./api runs them
//	commands.txt    commands with their flags and environment variables
//	surface.txt     exit statuses, JSON keys, routes and metrics
//	settings.txt    the keys of outlog.yaml
//
// A version that has `outlog run` also has:
//
//	run.tar.gz      an application's folder, left by a kill, with events in every state
//	fleet.tar.gz    a site and its headquarters, with events that are not sent yet
//	run.json        the documents that the version delivered when it resumed from run.tar.gz
//	fleet.json      the same for fleet.tar.gz, and the site's requests to headquarters
//	run.txt         routes, metrics and JSON keys that it showed meanwhile
//	fleet.txt       the same for headquarters
//
// A version that has the built-in hub also has:
//
//	hub.tar.gz  a headquarters and a site that joined with a token, both left by a kill
//	hub.json    the documents that the version delivered when it resumed from there
//	hub.txt     metrics and JSON keys that it showed meanwhile
//
// A version that has tail files also has:
//
//	busy.tar.gz  an application's folder, left by a kill, with successes that only a tail file
//	             holds, a slowed target, an open incident, a delayed event, and a table that
//	             is captured with key and where
//	busy.json    the documents that the version delivered when it resumed from there
//	busy.txt     states, metrics and JSON keys that it showed meanwhile
//
// In its hub.tar.gz, the site has a second token that overlaps with the first.
//
// A version that has tenants also has:
//
//	tenants.tar.gz  a folder of tenants' files, left by a kill, with one that is gone and one that
//	                is held as a copy, open incidents, a slow rate and six targets
//	tenants.json    the documents that the version delivered when it resumed from there
//	tenants.txt     metrics and JSON keys that it showed meanwhile
//
// A version that has checksums also has:
//
//	reminders.tar.gz  a folder of tenants' files, left by a kill, with delayed events that are due
//	                  by now, and one that was cancelled
//	reminders.json    the documents that the version delivered when it resumed from there
//	reminders.txt     JSON keys that it showed afterwards
//
// A version in which events can be superseded also has:
//
//	rollback.tar.gz  an application's folder, left by a kill, with superseded and set-aside events,
//	                 the overlap file of a waiting release, and the claim to an external stream
//	rollback.json    the documents that the version delivered when that release took over
//	rollback.txt     JSON keys that it showed for those events
//
// A version in which a new target gains reminders also has:
//
//	gained.tar.gz       an application's folder, left by a kill, with a renamed target that has gained
//	                    an overdue reminder and a pending one
//	gained.json         the documents that the version delivered when it resumed from there
//	gained.txt          JSON keys that it showed afterwards
//	late.tar.gz         a log with one timer that is published, and one that is pending
//	late-mirror.tar.gz  its mirror, whose last message was that timer
//
// A version that has subscriptions also has:
//
//	source.tar.gz      a log with a tally and a pending timer, left by a kill
//	subscriber.tar.gz  its subscriber, killed while it sent a mail
//	follow-ups.tar.gz  two dead letters whose handlers have appended events
//
// Its gained.tar.gz has a stored handover.
//
// A version that has receipts also has:
//
//	receipts.tar.gz        two dead letters, and the receipt of an event that one of them has appended
//	                       and retention has pruned
//	rebuilt.tar.gz         a log whose stream was rebuilt after pruning, and begins with an old reminder
//	rebuilt-mirror.tar.gz  its mirror, which has read that stream
//	behind-mirror.tar.gz   the same mirror before the rebuild
//
// A version that has schedules also has:
//
//	schedules.tar.gz           two runs, which wait at a paused consumer; at another, the second has
//	                           replaced the first, has appended an event, and is dead
//	schedules-finished.tar.gz  the same log after the version has retried and resumed them
//
// A version that has backups also has:
//
//	backup.tar.gz      an application's folder with a regular backup, and one event after it
//	restored.tar.gz    the same folder after a restore of that backup, before its first start
//	run-now.tar.gz     a request for a schedule's run, which waits for paused consumers
//	unfinished.tar.gz  a takeover of a stream, a gain of reminders and a reset that have not finished
//	newcomer.tar.gz    a mirror that has not reached its source, with a consumer that starts at Now
//
// From 0.13 on, a version also has:
//
//	timers.tar.gz         a Go program with pending, moved, cancelled, overdue, blocking, discarded and
//	                      early-sent reminders
//	timers-mirror.tar.gz  its mirror
//	timers-run.tar.gz     the same reminders in an application's folder, left by a kill, with a paused target
//	timers-site.tar.gz    the same reminders at a site, and its headquarters
//	routes.tar.gz         a Go program after the three RouteReleases
//	types.tar.gz          an application's folder after the three TypeReleases
//
// From 0.14 on, a version also has:
//
//	payments.tar.gz  a Go program after a split, with the records and receipts of Then and OnDead
//	moves.tar.gz     an application's folder after the two MoveReleases, with a dead event, a backlog and a reminder
//	replica.tar.gz   an application's folder, and its replica in the folder bucket
//
// From 0.15 on, a version also has:
//
//	actions.tar.gz  an application's folder with discards, a correction, pauses and leases, and a paused copy of it
//
// All of it is written by ./write in a clone of that version. The latest one, 69062f7e (0.15), has
// format 19 of the log, format 13 of the intake, format 4 of headquarters,
// format 2 of the orders and format 1 of subscriptions.
//
// Additions are allowed. A missing or changed item fails the tests. A new release adds a
// directory of its own; the older ones keep their data.
package released

import (
	"context"
	"errors"
	"time"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// Names of the App's consumers.
const (
	Stock = "stock" // its effects are rows of the table effects
	Audit = "audit" // the same, and a person has paused it
	Mail  = "mail"  // its effects are external: each call is a row of the table calls
)

// Fact is the payload of all events of an App.
type Fact struct {
	N    int    `json:"n"`
	Want string `json:"want,omitempty"` // what App.Handle does with it
}

// App is a program that uses a node. It keeps to what the oldest released
// version exports, so that ./write compiles there too.
type App struct {
	Options node.Options
	// Handle is called by every handler. nil: all succeed.
	Handle func(consumer string, f Fact) error
}

// Open opens the node with the App's tables and consumers.
func (a App) Open(ctx context.Context) (*node.Node, error) {
	n, err := node.Open(ctx, a.Options)
	if err != nil {
		return nil, err
	}
	err = n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `
CREATE TABLE IF NOT EXISTS effects (n INTEGER PRIMARY KEY, consumer TEXT, event_id TEXT, aggregate TEXT, version INTEGER) STRICT;
CREATE TABLE IF NOT EXISTS calls (n INTEGER PRIMARY KEY, event_id TEXT, aggregate TEXT, version INTEGER, attempt INTEGER) STRICT`)
		return err
	})
	for _, o := range []consumer.Options{
		{Name: Stock, Routes: []consumer.Route{consumer.Apply("Placed", a.apply(Stock)), consumer.Apply("Changed", a.apply(Stock))}},
		{Name: Audit, Routes: []consumer.Route{consumer.Apply("Placed", a.apply(Audit)), consumer.Apply("Changed", a.apply(Audit))}},
		{Name: Mail, Routes: []consumer.Route{consumer.Do("Placed", a.do(n)), consumer.Do("Changed", a.do(n))}},
	} {
		o.Start = consumer.Beginning
		err = errors.Join(err, n.Handle(o))
	}
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

func (a App) handle(name string, f Fact) error {
	if a.Handle == nil {
		return nil
	}
	return a.Handle(name, f)
}

func (a App) apply(name string) func(context.Context, *store.Tx, consumer.Event[Fact]) error {
	return func(ctx context.Context, tx *store.Tx, e consumer.Event[Fact]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO effects (consumer, event_id, aggregate, version) VALUES (?, ?, ?, ?)`, name, e.ID, e.AggregateID, e.AggregateVersion)
		return errors.Join(err, a.handle(name, e.Data))
	}
}

func (a App) do(n *node.Node) func(context.Context, consumer.Event[Fact]) error {
	return func(ctx context.Context, e consumer.Event[Fact]) error {
		err := n.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `INSERT INTO calls (event_id, aggregate, version, attempt) VALUES (?, ?, ?, ?)`, e.ID, e.AggregateID, e.AggregateVersion, e.Attempt)
			return err
		})
		return errors.Join(err, a.handle(Mail, e.Data))
	}
}

// Append appends one event per fact to an order. The first waits until notBefore,
// if that is set.
func Append(ctx context.Context, n *node.Node, order string, notBefore time.Time, facts ...Fact) (out []outbox.Appended, err error) {
	events := make([]outbox.Event, len(facts))
	for i, f := range facts {
		events[i] = outbox.Event{AggregateType: "order", AggregateID: order, Type: "Changed", Data: f}
	}
	events[0].NotBefore = notBefore
	err = n.Update(ctx, func(tx *store.Tx) error {
		out, err = n.Append(ctx, tx, events...)
		return err
	})
	return out, err
}
