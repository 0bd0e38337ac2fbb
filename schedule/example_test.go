package schedule_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/schedule"
	"outlog/store"
)

var finesDue = event.Define[schedule.Run]("job", "FinesDue")

// chargeFines does all that is due up to At, so it does not matter how many nights were missed.
// Give a bank a business key, such as the loan's id, and not e.ID: after a restore, another run may do this work.
func chargeFines(ctx context.Context, tx *store.Tx, e consumer.Event[schedule.Run]) error {
	_, err := tx.ExecContext(ctx, `UPDATE loans SET fined = 1 WHERE NOT fined AND due_on < ?`, e.Data.At.Format(time.DateOnly))
	return err
}

// A library charges fines each night. Its machine is off for two nights.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "schedule")
	check(err)
	defer os.RemoveAll(dir)
	var days atomic.Int64
	clock := func() time.Time { return time.Date(2027, 3, 1+int(days.Load()), 12, 0, 0, 0, time.UTC) }

	opts := node.Options{Dir: dir, Now: clock}
	opts.Schedules = []schedule.Options{{Name: "fines", Event: finesDue, Cron: "30 2 * * *", Location: time.UTC}}
	n, err := node.Open(ctx, opts)
	check(err)
	defer n.Close()
	check(n.Handle(consumer.Options{Name: "fines", Start: consumer.Beginning, Routes: []consumer.Route{finesDue.Apply(chargeFines)}}))

	check(n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `
			CREATE TABLE loans (due_on TEXT, fined INTEGER);
			INSERT INTO loans VALUES ('2027-03-01', 0), ('2027-03-03', 0), ('2027-03-09', 0)`)
		return err
	}))
	check(n.Start(ctx))
	days.Add(3)
	check(n.Drain(ctx))

	var fined int
	check(n.Store().Reader().QueryRowContext(ctx, `SELECT sum(fined) FROM loans`).Scan(&fined))
	fmt.Println(fined, "fines after the run of", n.Status().Schedules[0].Last.Format(time.DateTime))
	// Output: 2 fines after the run of 2027-03-04 02:30:00
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
