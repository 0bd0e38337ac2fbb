package released

import (
	"context"
	"errors"

	"outlog/consumer"
	"outlog/node"
	"outlog/store"
)

// OpenPayments opens the program that has left the directory "payments". The consumer shop takes Placed, and the
// consumer payer takes Charged; if that is another one, it names shop as Formerly.
//
// A charge calls charge, and records its result in the table handled, as "paid" through Then or as "unpaid" through
// OnDead. Both append the same event Settled.
func OpenPayments(ctx context.Context, options node.Options, payer string, charge func(name string) error) (*node.Node, error) {
	n, err := OpenRelease(ctx, options, nil /* consumers */, nil /* fail */)
	if err != nil {
		return nil, err
	}

	record := func(ctx context.Context, tx *store.Tx, result string, e consumer.Event[Named]) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO handled (consumer, name) VALUES (?, ?)`, result, e.Data.Name); err != nil {
			return err
		}
		_, err := n.Append(ctx, tx, NamedEvent("Settled", "of"+e.Data.Name))
		return err
	}
	pay := consumer.Do("Charged", func(ctx context.Context, e consumer.Event[Named]) error {
		if err := charge(e.Data.Name); err != nil {
			return err
		}
		return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error { return record(ctx, tx, "paid", e) })
	}).OnDead(consumer.Apply("Charged", func(ctx context.Context, tx *store.Tx, e consumer.Event[Named]) error {
		return record(ctx, tx, "unpaid", e)
	}))

	shop := Consumer{Name: "shop", Types: []string{"Placed"}}.options(nil /* fail */)
	if payer == shop.Name {
		shop.Routes = append(shop.Routes, pay)
	} else {
		clearResults := func(ctx context.Context, tx *store.Tx, _ int64) error {
			_, err := tx.ExecContext(ctx, `DELETE FROM handled WHERE consumer IN ('paid', 'unpaid')`)
			return err
		}
		err = n.Handle(consumer.Options{
			Name: payer, Formerly: shop.Name, Start: consumer.Beginning, Routes: []consumer.Route{pay}, Clear: clearResults, ClearAll: true,
		})
	}
	if err := errors.Join(err, n.Handle(shop)); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// MoveReleases are the targets of the two releases that have left the installation "moves", oldest first.
var MoveReleases = []string{
	TypesConfig("crm: Placed, Invoiced"),
	TypesConfig("crm: Placed", "erp formerly crm: Invoiced"),
}

// ReplicaConfig returns the outlog.yaml of the installation "replica", whose replica is the folder bucket in dir.
func ReplicaConfig(dir string) string {
	return ConfigWithoutBackups + "replica: file://" + dir + "/bucket\n"
}
