package released

import (
	"cmp"
	"context"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outbox"
	"outlog/schedule"
	"outlog/store"
)

// Names of the consumers of the schedule Nightly.
const (
	Invoices = "invoices" // its runs have failed
	Reports  = "reports"  // it is paused, so its runs wait
)

var nightlyDue = event.Define[schedule.Run]("job", "NightlyDue")

// Nightly returns the schedules of a program with one nightly job.
func Nightly() []schedule.Options {
	return []schedule.Options{{Name: "nightly", Event: nightlyDue, Cron: "30 2 * * *", Location: time.UTC}}
}

// NightlyJob returns a consumer that appends one event for each run of Nightly. Its handler returns result after
// it has committed that event.
func NightlyJob(n *node.Node, name string, result error) consumer.Options {
	job := func(ctx context.Context, e consumer.Event[schedule.Run]) error {
		done := outbox.Event{AggregateType: name, AggregateID: e.Data.At.Format(time.DateOnly), Type: "Done", Data: Fact{N: 1}}
		err := n.Update(ctx, func(tx *store.Tx) error {
			_, err := n.Append(ctx, tx, done)
			return err
		})
		return cmp.Or(err, result)
	}
	return consumer.Options{Name: name, Start: consumer.Beginning, Routes: []consumer.Route{nightlyDue.Do(job)}}
}
